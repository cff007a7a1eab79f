"""The CURVE key by which others know the links of a machine. It is created at first use; only its owner can read it."""

import socket
from pathlib import Path
from typing import NamedTuple

import zmq

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.secret_files import create_secret
from zlb.drivers.system.accounts import can_name_accounts
from zlb.drivers.system.sockets import choose_source_host, create_unix_socket

FILE = "curve.key"
Z85_BYTES = 40
GREETING = b"\xff" + bytes(8) + b"\x7f\x03"
"""The beginning of a greeting, after which a listener sends all of its own. It would close the connection if a wrong
mechanism followed."""
ANSWER_BYTES = 32
GREETING_S = 0.5
KEYED, PLAIN = "CURVE", "NULL"


class CurveKey(NamedTuple):
    """A key pair, 32 bytes each."""

    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        """Nothing of the secret: this may end up in a log."""
        return f"CurveKey({self.public.hex()})"


def new_curve_key() -> CurveKey:
    """Draw a key pair."""
    return _pair(zmq.curve_keypair()[1])


def own_curve_key(state_dir: Path) -> CurveKey:
    """Return this machine's key pair; create it if there is none. Raises `ZlbError` if the file cannot be used."""
    path = state_dir / FILE
    text = create_secret(path, lambda: zmq.curve_keypair()[1] + b"\n").strip()
    try:
        if len(text) != Z85_BYTES:
            raise ValueError
        return _pair(text)
    except ValueError, KeyError, zmq.ZMQError:
        why = "damaged or not a key; restore it from a backup, or rename it to get a new key and join the grid again"
        raise ZlbError(f"key {path}: {why}", ExitCode.USAGE) from None


def find_local_secret(state_dir: Path) -> CurveKey | None:
    """Return the key by which one account's nodes know each other outside a grid; None if the system names accounts."""
    return None if can_name_accounts() else own_curve_key(state_dir)


def use_keys(dialler: zmq.Socket[bytes], own: CurveKey, expected: bytes) -> None:
    """Have a socket show our key, and connect only to the owner of the `expected` one."""
    dialler.curve_serverkey = expected
    dialler.curve_publickey, dialler.curve_secretkey = own


def find_mechanism(endpoint: Endpoint) -> str:
    """Return `KEYED` or `PLAIN`, as a local listener says in its greeting (ZMTP, RFC 23); empty if it says neither.

    Raise `ValueError` if nobody listens.
    """
    parts = endpoints.parse(endpoint)
    found = b""
    try:
        with _connect(parts) as probe:
            probe.sendall(GREETING)
            while len(found) < ANSWER_BYTES and (more := probe.recv(ANSWER_BYTES)):
                found += more
    except ConnectionRefusedError, FileNotFoundError:
        raise ValueError(f"nobody listens at {endpoint}") from None
    except OSError:  # it is busy, or does not speak ZeroMQ
        return ""
    mechanism = found[12:ANSWER_BYTES].rstrip(b"\0").decode(errors="replace")
    return mechanism if mechanism in (KEYED, PLAIN) else ""


def _connect(parts: endpoints.Parts) -> socket.socket:
    if parts.transport == "tcp":
        host, port = parts.host.strip("[]"), int(parts.port)
        source = choose_source_host(host, port)
        return socket.create_connection((host, port), GREETING_S, (source, 0) if source else None)
    probe = create_unix_socket()
    try:
        probe.settimeout(GREETING_S)
        probe.connect("\0" + parts.address[1:] if parts.address.startswith("@") else parts.address)
    except OSError:
        probe.close()
        raise
    return probe


def _pair(secret: bytes) -> CurveKey:
    from zmq.utils import z85

    return CurveKey(z85.decode(zmq.curve_public(secret)), z85.decode(secret))
