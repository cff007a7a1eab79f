"""The functions that `serving.py` has zlb and Celery serve."""

import os
import time

import zlb


@zlb.task
def echo(value: object) -> object:
    return value


@zlb.task
def nap(seconds: float) -> None:
    if "broken" in os.environ.get("ZLB_PEER_LABELS", "").split(","):
        raise FileNotFoundError("no weights")
    time.sleep(seconds)


@zlb.task
def note_start(log: str, name: str, seconds: float) -> float:
    """Take that long, and return when it has started."""
    started_at = time.monotonic()
    with open(log, "a") as file:
        print(name, file=file)
    time.sleep(max(0, started_at + seconds - time.monotonic()))
    return started_at
