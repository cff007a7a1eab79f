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
