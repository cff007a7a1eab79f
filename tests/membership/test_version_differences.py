"""`zlb top` and `zlb doctor` name the peers whose version of zlb or Python differs."""

from msgspec.structs import replace

from tests.support.programs import observe
from zlb.cli.output import top_view
from zlb.core.load import Load
from zlb.membership.version_differences import list_differences
from zlb.nodes.observer import PeerWatched
from zlb.wire.capabilities import CURRENT, Software


def make_peer(name, software):
    return PeerWatched(name, "", Load(0, 1.0, 0, 1), software=software)


def test_equal_versions_and_browsers_are_not_mentioned():
    assert not list_differences([make_peer("same", CURRENT), make_peer("browser-1", None)])


def test_each_difference_is_one_line_that_says_which_side_is_behind():
    peers = [
        make_peer("ann", Software("0.3.0", 2, 2)),
        make_peer("bob", Software("0.3.0", 2, 2)),
        make_peer("cat", replace(CURRENT, release="0.100.0", python="3.99")),
    ]
    older, newer, python = list_differences(peers)
    assert older.text.startswith("ann, bob: zlb 0.3.0") and "zlb there" in older.remedy
    assert newer.text.startswith("cat: zlb 0.100.0") and "zlb here" in newer.remedy
    assert python.text.startswith(f"cat: Python 3.99 (here {CURRENT.python})") and "uv" in python.text
    assert top_view.as_lines(observe(peers), [])[-3:] == [older.text, newer.text, python.text]
