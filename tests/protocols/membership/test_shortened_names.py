"""People read the name of a machine; node ids and keys are for machines."""

import pytest

from zlb.core.endpoints import with_key
from zlb.core.humanize import shorten
from zlb.protocols.membership.admission import name_node

OTTER = name_node("brave-otter-2", bytes(32), "p-3f")


@pytest.mark.parametrize(
    ("text", "short"),
    [
        (f"{OTTER} joined", "brave-otter-2 joined"),
        (f"  {OTTER}", "  brave-otter-2"),
        (
            f"no peer answers at {with_key('tcp://10.0.0.1:7401', bytes(32))}",
            "no peer answers at tcp://10.0.0.1:7401",
        ),
        ("p-3f.local joined example.org.uk", "p-3f.local joined example.org.uk"),
        (name_node("nas", bytes(32), "files"), "nas"),
        ("cannot read run.characterization.csv", "cannot read run.characterization.csv"),
    ],
)
def test_only_what_people_need_is_left(text: str, short: str) -> None:
    assert shorten(text) == short
