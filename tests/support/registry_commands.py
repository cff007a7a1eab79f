"""Commands for the tracker's registry."""

from typing import Any

from zlb.core.work import StopRule
from zlb.protocols.tracker import commands as r


def submit(job: str = "j-1", key: str = "", **changes: Any) -> r.Submit:
    fields: dict[str, Any] = {
        "name": "",
        "kernel": "sha256",
        "params": b"p",
        "spans": ((0, 100), (200, 50)),
        "rule": StopRule.ALL,
        "hits_wanted": 0,
    }
    return r.Submit(job, key, **(fields | changes))
