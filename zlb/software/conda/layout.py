"""What the names in a conda environment tell. This is all that a run reads unless another machine needs more."""

import os
from hashlib import sha256
from pathlib import Path

CACHES = "var/cache/"
"""Where libraries keep what they can make again, such as the list of fonts."""


def read_python_version(prefix: Path) -> str:
    """Return the minor version; empty if it has no Python."""
    for file in prefix.glob("conda-meta/python-[0-9].*.json"):
        return ".".join(file.name.split("-")[1].split(".")[:2])
    return ""


def list_sites(prefix: Path) -> list[Path]:
    """Return its site-packages, if it has Python. `lib/python3.1` is a link to the real directory."""
    version = read_python_version(prefix)
    return sorted(prefix.glob(f"lib/python{version}*/site-packages")) if version else []


def hash_builds(prefix: Path) -> bytes:
    """Return a digest of the names, versions and builds of its conda packages. Raise `OSError`."""
    records = sorted(name for name in os.listdir(prefix / "conda-meta") if name.endswith(".json"))
    return sha256(ascii(records).encode()).digest()
