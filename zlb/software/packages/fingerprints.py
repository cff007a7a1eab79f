"""Tells a checkpoint whether a package's files have changed, while reading hardly any of them.

An installer writes `RECORD` last, with the SHA-256 of each file. That claim is believed unless the file is newer or has
another size. So a fingerprint depends only on contents, and installing the same files again keeps it. Machines compare
their packages more strictly, with `contents.py`.
"""

import csv
import hashlib
import os
from base64 import urlsafe_b64encode
from pathlib import Path

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.software.packages.installed import InstalledPackage
from zlb.software.packages.scripts import is_python_script, replace_interpreter
from zlb.store.digests import SHA256, hash_file


def take_fingerprint(metadata: str) -> str:
    """Return that of the package with this `.dist-info`. It is empty if that is editable, or lists no files."""
    package = InstalledPackage(Path(metadata))
    try:
        installed_at = fresh_stat(package.metadata / "RECORD").st_mtime_ns
        rows = [row for row in csv.reader(package.read("RECORD").splitlines()) if len(row) == 3]
    except OSError, csv.Error:
        return ""
    if package.is_editable:
        return ""
    site = os.path.dirname(metadata)
    launchers = package.list_launchers()
    hasher = hashlib.sha256(repr(sorted(launchers.items())).encode())
    for name, digest, size in sorted(rows):
        is_outside = name.startswith("../")
        if "__pycache__/" in name or ".dist-info/" in name:
            continue
        if is_outside and os.path.basename(name).removesuffix(".exe") in launchers:
            continue
        path = f"{site}/{name}"
        try:
            status = fresh_stat(path, is_listed=True)
            if is_outside and is_python_script(path):  # its first line names the environment
                script = replace_interpreter(Path(path).read_bytes(), "python")
                digest = hashlib.sha256(script).hexdigest()
            elif status.st_mtime_ns > installed_at or str(status.st_size) != size:
                digest = "sha256=" + urlsafe_b64encode(hash_file(path, SHA256)).decode().rstrip("=")
        except OSError:
            digest = "unreadable"
        hasher.update(f"{name}\0{digest}\0".encode())
    return hasher.hexdigest()[:32]
