"""Parses the address of an existing cluster, for `--engine` and `Grid(engine=...)`."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from zlb.core.endpoints import split_address

SCHEMES = {"dask": ("", "tcp", "tls"), "ray": ("", "ray")}
FORMS = "dask:tcp://HOST:8786, ray:HOST:6379, ray://HOST:10001 or ray:auto"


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


def parse_engine(text: str) -> EngineAddress:
    """Raise `ValueError` unless it names an existing cluster. Given `local` or nothing, Ray would start a new one."""
    kind, _, location = text.partition(":")
    address = EngineAddress(kind, text if text.startswith("ray://") else location)
    if address == ("ray", "auto"):
        return address
    with suppress(ValueError):
        host, port = address.host_and_port
        if address.location.rpartition("://")[0] in SCHEMES.get(kind, ()) and port and "*" not in host:
            return address
    raise ValueError(f"{text!r} is not the address of a cluster: use {FORMS}")
