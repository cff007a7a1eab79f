"""A file server for each module, whose directory is emptied for each test."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import fsspec
import pytest

from zlb.files import FileClient


@pytest.fixture(scope="module")
def start_server():
    @contextmanager
    def start(directory):
        command = [sys.executable, "-m", "zlb", "files", "serve", directory, "--writable"]
        with subprocess.Popen(
            [*command, "--listen", "127.0.0.1:*"], stdout=subprocess.PIPE, text=True
        ) as server:
            try:
                yield server.stdout.readline().split()[2].rstrip("/,")
            finally:
                server.terminate()

    return start


@pytest.fixture(scope="module")
def module_server(start_server):
    with TemporaryDirectory(dir="/dev/shm" if os.path.isdir("/dev/shm") else None) as above:
        directory = Path(above, "exported")
        directory.mkdir()
        with start_server(directory) as address:
            yield directory, address


@pytest.fixture
def exported(module_server):
    directory, _ = module_server
    for path in directory.iterdir():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    return directory


@pytest.fixture
def url(module_server):
    return module_server[1]


@pytest.fixture
def remote(url, exported):
    filesystem, _ = fsspec.url_to_fs(url, skip_instance_cache=True)
    with filesystem.client:
        yield filesystem


@pytest.fixture
def forbid(monkeypatch):
    """Make directories unreadable. Their modes would not stop a server that runs as root."""
    forbidden = set()
    list_directory = FileClient.list

    def list_unless_forbidden(client, path, **options):
        if path in forbidden:
            raise OSError(errno.EACCES, "Permission denied", path)
        return list_directory(client, path, **options)

    monkeypatch.setattr(FileClient, "list", list_unless_forbidden)
    return lambda *paths: forbidden.update(paths)
