"""The hits of a mining job become solutions."""

from unittest.mock import Mock

from zlb.core.events import HitsFound
from zlb.core.work import Hit
from zlb.mining.hashers import Hashers, Solution


def test_each_hit_of_one_report_becomes_a_solution():
    solutions = []
    versions = Mock(split=lambda n: (0, n), prefix=lambda version: b"header")
    job = Mock(on_solution=solutions.append), versions, b"extra"
    hashers = Mock(_jobs={"j": job}, _post=lambda listener, value: listener(value))
    Hashers._forward(hashers, HitsFound("j", [Hit(1, b""), Hit(2, b"")], "peer"))
    assert solutions == [Solution(b"header\1\0\0\0", b"extra"), Solution(b"header\2\0\0\0", b"extra")]
