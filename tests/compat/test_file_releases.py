"""File clients and servers of 0.7.0, which follow no links, work with current ones."""

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_7, ZLB, open_releases
from tests.support.file_servers import contents, write_files

PROGRAM = """
import errno, sys, fsspec
files, _ = fsspec.url_to_fs(sys.argv[1])
files.pipe("table/new", files.cat("old/deep/a") * 100_000)
files.mv("table/n*", "old/")
for read, path in (files.cat, "table/link"), (files.cat, "table/link/deep/a"), (files.find, "table"):
    try:
        print(*read(path))
    except OSError as error:
        print(errno.errorcode[error.errno])
files.rm("table", recursive=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("server", "client", "output"),
    [
        (RELEASE_0_7, CURRENT, "ELOOP ELOOP /table/b /table/link"),
        (CURRENT, RELEASE_0_7, "ELOOP ENOTDIR /table/b /table/link"),
    ],
)
def test_mixed_releases(tmp_path, tmp_path_factory, server, client, output):
    root = tmp_path / "root"
    write_files(root, "old/deep/a", "table/b")
    (root / "table/link").symlink_to("../old")
    with open_releases(tmp_path_factory) as releases:
        serve = "files", "serve", str(root), "--writable", "--listen", "127.0.0.1:*"
        address = releases.install(server).start(*ZLB, *serve).wait_for("zlb://[^/]+")[0]
        answer = releases.install(client).python("-c", PROGRAM, address)
    assert (answer.code, answer.out.split()) == (0, output.split()), answer.err
    assert contents(root) == {
        "old": None,
        "old/deep": None,
        "old/deep/a": b"old/deep/a",
        "old/new": b"old/deep/a" * 100_000,
    }


@pytest.mark.slow
def test_a_link_that_an_older_server_leaves_unresolved_is_an_error(tmp_path, tmp_path_factory):
    write_files(tmp_path / "root", "a")
    (tmp_path / "root/link").symlink_to("a")
    program = "import sys, zlb.files; zlb.files.FileClient(sys.argv[1]).stat('link', follow_links=True)"
    with open_releases(tmp_path_factory) as releases:
        serve = "files", "serve", str(tmp_path / "root"), "--listen", "127.0.0.1:*"
        address = releases.install(RELEASE_0_7).start(*ZLB, *serve).wait_for("zlb://[^/]+")[0]
        answer = releases.install(CURRENT).python("-c", program, address)
    assert answer.code == 1 and "a symbolic link that the server does not follow" in answer.err
