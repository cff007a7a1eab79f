"""Ends a worker that would load a part of zlb after an upgrade.

A worker imports most of zlb only when a call needs it. A new module among old ones could fail as if the user's function
had. So the worker exits instead, and its parent explains why it starts no other (`pool/replaced_files.py`).
"""

import os

from zlb import version
from zlb.store.versions import sign_copy

WORKER_FOLDERS = "calls/worker", "calls/exchange", "calls/program/common", "workspace/directory"


def list_own_files() -> list[str]:
    """List the version and the workers' code, which changes between releases too. A packaged program has neither."""
    package = os.path.dirname(version.__file__)
    paths = [version.__file__]
    for relative in WORKER_FOLDERS:
        folder = os.path.join(package, relative)
        try:
            names = sorted(name for name in os.listdir(folder) if name.endswith(".py") and name[0] != ".")
        except FileNotFoundError, NotADirectoryError:
            return []
        paths += [os.path.join(folder, name) for name in names]
    return paths


class ReplacementGuard:
    """An entry of `sys.meta_path` that finds nothing. It compares sizes and times: reading would be slow."""

    def __init__(self) -> None:
        self._signatures = {path: _find_signature(path) for path in list_own_files()}

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name.startswith("zlb.") and any(
            _find_signature(file) != was for file, was in self._signatures.items()
        ):
            os.write(
                2, b"zlb was upgraded or changed on disk under a running peer or program: restart that\n"
            )
            os._exit(1)  # a call could catch an exception


def _find_signature(path: str) -> tuple[int, int] | None:
    try:
        return sign_copy(os.stat(path))
    except OSError:
        return None
