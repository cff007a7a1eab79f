"""A mount through `fsspec.fuse` cannot damage a file. The tests make the calls that the kernel would."""

import importlib
import os
import sys
from types import SimpleNamespace

import pytest

pytestmark = pytest.mark.slow


@pytest.fixture
def mount(remote, exported, monkeypatch):
    (exported / "f").write_text("old")
    fusepy = SimpleNamespace(FUSE=None, FuseOSError=OSError, LoggingMixIn=object, Operations=object)
    monkeypatch.setitem(sys.modules, "fuse", fusepy)
    yield importlib.import_module("fsspec.fuse").FUSEr(remote, "/")
    del sys.modules["fsspec.fuse"]


def test_touch_keeps_the_content(mount, exported):
    mount.release("/f", mount.open("/f", os.O_WRONLY))
    assert (exported / "f").read_text() == "old"


@pytest.mark.parametrize("offset", [0, 3])
def test_appending_and_patching_fail(mount, exported, offset):
    handle = mount.open("/f", os.O_WRONLY)
    with pytest.raises(OSError, match="sshfs"):
        mount.write("/f", b"x", offset, handle)
    mount.release("/f", handle)
    assert [path.read_text() for path in exported.iterdir()] == ["old"]


def test_creating_and_overwriting_work(mount, remote, exported):
    handles = {"/f": mount.open("/f", os.O_WRONLY), "/g": mount.create("/g", 0o644)}
    mount.truncate("/f", 0)
    for path, handle in handles.items():
        mount.write(path, b"ne", 0, handle)
        mount.write(path, b"w", 2, handle)
        mount.release(path, handle)
        assert remote.cat(path) == b"new"
    remote.pipe("f", b"")
    assert (exported / "f").read_text() == ""
