"""Lets calls on this machine use the queues, locks and dicts of a `multiprocessing.Manager`.

A proxy needs the manager's key, which the standard pools give to their children. Whoever has that key can run code in
the manager, and the same pickle may go to a peer or to a disk. So the pickle only names a private file with the key.
"""

import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from zlb.private_interfaces import require

_lock = threading.Lock()
_key_files: dict[tuple[int, bytes], str] = {}
"""By process and key. multiprocessing removes them when the process ends."""
_sent: dict[tuple[object, str], object] = {}
"""By the manager's address and the object's id. A manager frees an object with its last proxy, and the program may
drop that before a call has loaded its own."""


def is_proxy(value: object) -> bool:
    managers = sys.modules.get("multiprocessing.managers")
    return managers is not None and issubclass(type(value), getattr(managers, "BaseProxy", ()))


def reduce_proxy(proxy: Any) -> tuple[object, ...]:
    from multiprocessing import current_process

    require(proxy, "_authkey", "_token")
    key = bytes(proxy._authkey)
    with _lock:
        _sent.setdefault((proxy._token.address, proxy._token.id), proxy)
        key_file = _store_key(key)
    rebuild, (*arguments, options) = proxy.__reduce__()[:2]
    return _make_loader(), (rebuild, arguments, options, key_file, key == current_process().authkey)


def _store_key(key: bytes) -> str:
    from multiprocessing.util import get_temp_dir
    from tempfile import mkstemp

    if (os.getpid(), key) not in _key_files:
        descriptor, path = mkstemp(prefix="zlb-key-", dir=get_temp_dir())
        with open(descriptor, "wb") as file:
            file.write(key)
        _key_files[os.getpid(), key] = path
    return _key_files[os.getpid(), key]


def _make_loader() -> Callable[..., object]:
    # It is nested, so that it is pickled by value and works on engines and on peers of any release.
    def load(
        rebuild: Callable[..., object],
        arguments: list[Any],
        options: dict[str, object],
        key_file: str,
        is_default_key: bool,
    ) -> object:
        import contextlib
        import multiprocessing

        # Without the file, an initializer may still have set the key of a manager that listens on the network.
        with contextlib.suppress(OSError), open(key_file, "rb") as file:
            key = file.read()
            options["authkey"] = key
            if is_default_key:  # for the proxies that this one returns
                multiprocessing.current_process().authkey = key
        try:
            return rebuild(*arguments, options)
        except OSError, EOFError, multiprocessing.AuthenticationError:
            reason = "only calls on the machine that started it can use it. Return values instead, or use zlb.Grid(N)"
            if "authkey" in options:
                reason = "it has been shut down. Wait for the calls inside the manager's `with` block"
            text = f"this {arguments[1].typeid} belongs to a multiprocessing.Manager that cannot be reached: {reason}"
            raise RuntimeError(text) from None

    return load
