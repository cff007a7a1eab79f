"""Tells all processes of a peer that a device has miscomputed. Its workers drive GPUs too, and come and go.

A mark is an empty file. Its name has a token of the peer, so it no longer counts when the peer is restarted.
"""

import logging
import os
from pathlib import Path
from urllib.parse import quote

from zlb.drivers.account_locks import find_lock_directory
from zlb.drivers.system.gpus import PEER_TOKEN_VARIABLE
from zlb.kernels.devices.description import DeviceInfo

log = logging.getLogger("zlb.kernels")


def mark_miscomputing(device: DeviceInfo) -> None:
    """Outside a peer, do nothing: there one process knows all its devices."""
    if file := _locate_mark(device):
        try:
            file.touch()
        except OSError as error:
            log.warning("other searches may still use %s: %s", device.name, error)


def has_miscomputed(device: DeviceInfo) -> bool:
    file = _locate_mark(device)
    return file is not None and os.path.exists(file)


def _locate_mark(device: DeviceInfo) -> Path | None:
    if token := os.environ.get(PEER_TOKEN_VARIABLE):
        return find_lock_directory() / quote(f"miscomputed-{token}-{device.uuid or device.name}", safe="")
    return None
