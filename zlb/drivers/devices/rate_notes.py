"""Tells a peer how fast a sent kernel runs on a GPU that it lends. The peer itself sees only calls.

The worker that has the GPU leaves a note beside that GPU's lock after each slice, and the peer reads it for its status.
"""

import logging
import os
import time
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote

import msgspec

from zlb.drivers.account_locks import find_lock_directory
from zlb.drivers.system.gpus import ASSIGNED_VARIABLE
from zlb.wire.status_messages import DeviceState, DeviceStatus

FRESH_S = 3.0
"""Several slices."""
FAILURE_SHOWN_S = 600.0

log = logging.getLogger("zlb.kernels")


def write_note(model: str, state: DeviceState, kernel: str, per_s: float) -> None:
    """For a worker that has reserved one GPU."""
    gpu = os.environ.get(ASSIGNED_VARIABLE, "")
    name = f"cuda:{gpu}" if gpu.isdigit() else gpu
    file = _locate_note(gpu)
    draft = file.with_name(f"{file.name}.tmp")
    try:
        draft.write_bytes(msgspec.msgpack.encode(DeviceStatus(name, model, state, kernel, per_s)))
        draft.replace(file)
    except OSError as error:  # the peer has warned that it cannot lock files there
        log.debug("cannot note the GPU's rate: %s", error)


def read_notes(gpus: Iterable[str]) -> list[DeviceStatus]:
    """Return the status of each of these GPUs on which a sent kernel is running, or has lately failed."""
    statuses = []
    for file in map(_locate_note, gpus):
        try:
            age_s = time.time() - file.stat().st_mtime
            status = msgspec.msgpack.decode(file.read_bytes(), type=DeviceStatus)
            if age_s < (FAILURE_SHOWN_S if status.state == "failed" else FRESH_S):
                statuses.append(status)
        except (OSError, msgspec.DecodeError) as error:
            log.debug("no rate of a GPU: %s", error)
    return statuses


def _locate_note(gpu: str) -> Path:
    return find_lock_directory() / quote(f"rate-{gpu}", safe="")
