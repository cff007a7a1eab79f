import pytest

from zlb.wire import values
from zlb.wire.puzzle_support import is_extended_job


@pytest.mark.parametrize(
    ("kernel", "params", "is_extended"),
    [
        ("blake2b-64", {"difficulty": 1}, True),
        ("md5", {"then": "md5"}, True),
        ("md5", {"digests": []}, True),
        ("md5", {"encoding": "mask:?d"}, True),
        ("md5", {"at_least": b"", "match": "bitcoin"}, True),
        ("blake2b", {"at_least": b"", "times": 2, "encoding": "[a-z]:4"}, False),
        ("own", {"digests": [], "then": 1}, False),
    ],
)
def test_only_new_puzzles_exclude_older_nodes(kernel, params, is_extended):
    assert is_extended_job(kernel, values.pack(params)) == is_extended


def test_malformed_parameters_exclude_nobody():
    assert not is_extended_job("md5", b"\xc1")
