"""Parses the address of an existing cluster, for `--engine` and `Grid(engine=...)`."""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.endpoints import split_address
from zlb.drivers.input_files import read_chunks

SCHEMES = {"dask": ("", "tcp", "tls"), "ray": ("", "ray")}
FORMS = "dask:tcp://HOST:8786, dask:SCHEDULER-FILE, ray:HOST:6379, ray://HOST:10001 or ray:auto"
SCHEDULER_FILE_BYTES_MAX = 16 << 20


class EngineAddress(NamedTuple):
    kind: str
    """`dask` or `ray`."""
    location: str
    """What `distributed.Client` or `ray.init` takes."""

    @property
    def title(self) -> str:
        return f"the {self.kind.title()} cluster at {self.location}"

    @property
    def host_and_port(self) -> tuple[str, int]:
        return split_address(self.location.rpartition("://")[2])


def _names_file(location: str) -> bool:
    if "://" in location:
        return False
    return location.endswith(".json") or os.path.isfile(location)


def parse_engine(text: str) -> EngineAddress:
    """Raise `ValueError` unless it names an existing cluster. Given `local` or nothing, Ray would start a new one."""
    kind, _, location = text.partition(":")
    address = EngineAddress(kind, text if text.startswith("ray://") else location)
    if address == ("ray", "auto") or _is_valid(address):
        return address
    path = os.path.expanduser(location)
    if kind == "dask" and _names_file(path):
        return _read_scheduler_file(path)
    raise ValueError(f"{text!r} is not the address of a cluster: use {FORMS}")


def _is_valid(address: EngineAddress) -> bool:
    with suppress(ValueError):
        host, port = address.host_and_port
        scheme = address.location.rpartition("://")[0]
        return scheme in SCHEMES.get(address.kind, ()) and bool(port) and "*" not in host
    return False


def _read_scheduler_file(path: str) -> EngineAddress:
    """Dask would wait for a missing or incomplete file without a word."""
    content = b"".join(read_chunks(Path(path), SCHEDULER_FILE_BYTES_MAX))
    try:
        fields = json.loads(content)
    except ValueError, RecursionError:
        fields = None
    location = fields.get("address") if isinstance(fields, dict) else None
    if not isinstance(location, str) or not _is_valid(address := EngineAddress("dask", location)):
        remedy = "name the file that dask scheduler --scheduler-file writes"
        raise ValueError(f"{path} has no tcp:// or tls:// address of a scheduler: {remedy}")
    return address
