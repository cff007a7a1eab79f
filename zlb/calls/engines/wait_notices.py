"""Tells programs why a batch waits in an engine's worker, while it still waits.

Other warnings travel with results, which never come if calls wait for each other. Sending the batch back would cost it
its place in the queue. So the reason travels as an event of Dask. Ray runs one task in a process, where none waits.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable
from typing import Any
from weakref import WeakSet

from zlb.calls.engines.engine_worker import find_dask_worker, identify_process
from zlb.workspace.warned import warn_once

TOPIC = "zlb-waits"
"""Its events are dicts with a `text`, and the `processes` that should show it."""

_subscribed: WeakSet[Any] = WeakSet()


def announce_wait(text: str, processes: Iterable[object]) -> None:
    """In a worker. `processes` are the submitters' results of `identify_process`."""
    warn_once(text, text)  # other engines have only the worker's own log
    if worker := find_dask_worker():
        worker.log_event(TOPIC, {"text": text, "processes": sorted(set(map(ascii, processes)))})


def listen_for_waits(engine: Any) -> None:
    """In a submitter. Do nothing unless `engine` is a client of Dask, or its executor."""
    distributed = sys.modules.get("distributed")
    if distributed is None:
        return
    try:
        if type(engine).__name__ == "ClientExecutor":  # it does not reveal its client
            engine = distributed.default_client()
        if isinstance(engine, distributed.Client) and engine not in _subscribed:
            engine.subscribe_topic(TOPIC, _show)
            _subscribed.add(engine)
    except Exception:  # there is no default client, or it is closed; the reason still comes with the results
        logging.getLogger("zlb").debug("cannot listen for the engine's waits", exc_info=True)


def _show(event: tuple[float, dict[str, Any]]) -> None:
    _, message = event
    if ascii(identify_process()) in message["processes"]:
        warn_once(message["text"], message["text"])
