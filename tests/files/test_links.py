"""Nothing that exists looks absent, and no link leads out of the exported directory."""

import errno
import os
import random
import sys
from contextlib import closing, suppress
from itertools import count

import fsspec.generic
import pytest

from tests.support.file_servers import contents, write_files
from tests.support.processes import free_endpoints
from zlb.core.files import Follow, Lookup
from zlb.files import fetch
from zlb.files.connection import NoFileServer
from zlb.files.shared_directory import SharedDirectory

pytestmark = pytest.mark.slow


def error_of(function, *arguments, **options):
    with pytest.raises(OSError) as caught:
        function(*arguments, **options)
    return errno.errorcode[caught.value.errno]


@pytest.fixture
def table(exported):
    write_files(exported, "table/a", "old/b", "old/deep/c")
    (exported / "table/b").symlink_to("../old/b")
    (exported / "table/part").symlink_to(exported / "old/deep")
    return exported / "table"


@pytest.fixture
def rsync(remote, monkeypatch):
    """fsspec's `rsync` does not take its server from a URL."""
    monkeypatch.setitem(fsspec.config.conf, "zlb", remote.storage_options)
    return fsspec.generic.rsync


def test_every_reader_follows_inner_links(remote, url, table, tmp_path, zlb):
    assert remote.find("table") == ["/table/a", "/table/b", "/table/part/c"]
    assert remote.cat("table/*/c") == {"/table/part/c": b"old/deep/c"}
    assert remote.read_text("table/b") == fetch(f"{url}/table/b", tmp_path).read_text() == "old/b"
    assert remote.info("table/b").items() >= {"type": "file", "size": 5, "islink": True}.items()
    assert remote.ukey("table/b") == remote.ukey("old/b")
    assert not remote.exists("table/part/missing") and not remote.exists("table/b/below")
    remote.cp("table/*/c", "parts/", recursive=True)
    assert remote.cat("parts/c") == b"old/deep/c"
    remote.cp("table/b", "copy")
    assert remote.cat("copy") == b"old/b"
    assert zlb("files", "cat", f"{url}/table/b").out == "old/b"
    assert zlb("files", "ls", f"{url}/table/part/").out == "c\n"
    assert zlb("files", "get", f"{url}/table/part", str(tmp_path)).code == 0
    assert contents(tmp_path / "part") == {"c": b"old/deep/c"}


@pytest.mark.parametrize(
    "target", ["../..", "../../secret", "../../missing", "../../exported/old", "{}/../secret", "{}-2/old"]
)
def test_outer_links_fail_alike_whatever_is_there(remote, exported, table, target):
    write_files(exported.parent, "secret", "exported-2/old/b")
    (table / "out").symlink_to(target.format(exported))
    assert "/table/out" in remote.ls("table", detail=False)
    assert remote.isfile("table/out")
    assert error_of(remote.cat, "table/out") == "ELOOP"
    for read in (remote.cat, remote.exists, remote.isdir, remote.ls, remote.get_mapper("/").get):
        assert error_of(read, "table/out/b") == "ELOOP"
    assert error_of(remote.glob, "table/*/c") == error_of(remote.glob, "table/*/**") == "ELOOP"
    assert error_of(remote.find, "table/out") == "ELOOP"
    assert remote.glob("table/p*/c") == ["/table/part/c"]
    assert len(remote.glob("table/*")) == len(remote.find("table", on_error="omit")) == 4


@pytest.mark.parametrize("target", ["missing", "bad", "a/below", "a/../a"])
def test_broken_links_are_listed_and_unreadable(remote, table, target):
    (table / "bad").symlink_to(target)
    assert "/table/bad" in remote.find("table")
    assert remote.glob("table/*/c") == ["/table/part/c"]
    assert error_of(remote.cat, "table/bad") == error_of(remote.cat, "table/bad/0") == "ENOLINK"


@pytest.mark.parametrize("target", ["../../python3", "missing"])
def test_an_unresolved_link_does_not_stop_a_walk(remote, exported, target, caplog):
    write_files(exported, "p/a.csv")
    (exported / "p/python").symlink_to(target)
    assert remote.info("p/python")["type"] == remote.ls("p")[1]["type"] == "link"
    assert remote.glob("p/*") == remote.find("p", on_error="omit") == ["/p/a.csv", "/p/python"]
    assert remote.du("p") == len("p/a.csv") + len(target)
    assert not caplog.messages
    assert remote.find("p", detail=True)["/p/python"]["type"] == "file"
    assert list(remote.walk("p", on_error="raise")) == [("/p", [], ["a.csv", "python"])]
    assert remote.glob("p/**/*.csv") == ["/p/a.csv"]
    assert caplog.messages == 3 * ["symbolic links were not followed: '/p/python' (1 in all)"]


def test_du_counts_linked_data_once(remote, exported, table):
    assert remote.du("table") == sum(path.lstat().st_size for path in table.iterdir())


@pytest.mark.parametrize("is_download", [True, False])
@pytest.mark.parametrize("target", ["../old/deep", ".", "../..", "missing", None])
def test_rsync_fails_at_what_it_cannot_copy(rsync, url, exported, tmp_path, target, is_download):
    write_files(exported, "p/a", "old/deep/c")
    if target is None:
        os.mkfifo(exported / "p/odd")
    else:
        (exported / "p/odd").symlink_to(target)
    copy = tmp_path / "copy" if is_download else exported / "copy"
    for _ in range(2):
        with pytest.raises(OSError, match="odd"):
            rsync(f"{url}/p", str(copy) if is_download else f"{url}/copy")
        copy.mkdir(exist_ok=True)
        if not (copy / "odd").exists():  # rsync skips a file of the same size
            (copy / "odd").write_bytes(bytes((exported / "p/odd").lstat().st_size))


def test_rsync_follows_links_to_files(rsync, url, table, tmp_path):
    (table / "part").unlink()
    rsync(f"{url}/table", str(tmp_path / "copy"))
    assert contents(tmp_path / "copy") == {"a": b"table/a", "b": b"old/b"}
    assert rsync(f"{url}/table", str(tmp_path / "copy")) == {}


def test_rsync_deletes_a_link_only_on_request_and_never_its_target(rsync, url, exported, table, tmp_path):
    write_files(tmp_path, "source/new")
    before = contents(exported / "old")
    rsync(str(tmp_path / "source"), f"{url}/table")
    assert sorted(os.listdir(table)) == ["a", "b", "new", "part"]
    rsync(str(tmp_path / "source"), f"{url}/table", delete_missing=True)
    assert os.listdir(table) == ["new"] and contents(exported / "old") == before


def test_a_recursive_copy_of_a_list_fails_at_a_missing_source(remote, exported, tmp_path):
    write_files(exported, "a")
    for copy, directory in (remote.cp, ""), (remote.get, ""), (remote.put, exported):
        sources = [f"{directory}/a", f"{directory}/missing"]
        assert error_of(copy, sources, f"{tmp_path}/out/", recursive=True) == "ENOENT"
    assert error_of(remote.cp, ["a", "missing"], ["b", "c"], recursive=True) == "ENOENT"


def test_an_unreadable_local_directory_stops_an_upload(remote, tmp_path, monkeypatch):
    write_files(tmp_path, "p/a", "p/lost+found/b")
    scandir = os.scandir

    def scan_unless_forbidden(path):
        if os.path.basename(path) in ("private", "lost+found"):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return scandir(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", scan_unless_forbidden)
        remote.put(str(tmp_path / "p"), "whole", recursive=True)
        write_files(tmp_path, "p/private/c")
        assert error_of(remote.put, str(tmp_path / "p"), "partial", recursive=True) == "EACCES"


def test_rsync_takes_its_server_from_the_configuration(rsync, table, tmp_path):
    rsync("zlb:///old/deep", str(tmp_path / "synced"))
    assert contents(tmp_path / "synced") == {"c": b"old/deep/c"}


def test_a_download_follows_the_link_that_it_names(rsync, remote, url, table, tmp_path):
    remote.get("table/part", str(tmp_path / "got"), recursive=True)
    rsync(f"{url}/table/part", str(tmp_path / "synced"))
    assert contents(tmp_path / "got") == contents(tmp_path / "synced") == {"c": b"old/deep/c"}


@pytest.mark.parametrize("target", [".", ".."])
def test_a_walk_does_not_circle(remote, table, target):
    (table / "again").symlink_to(target)
    assert remote.find("table") == ["/table/a", "/table/again", "/table/b", "/table/part/c"]


def test_a_walk_lists_a_linked_directory_once(remote, exported, caplog):
    write_files(exported, "runs/v2/a.csv")
    (exported / "runs/latest").symlink_to("v2")
    (exported / "all").symlink_to("runs")
    assert remote.find("runs") == ["/runs/latest", "/runs/v2/a.csv"]
    assert remote.find("all", detail=True)["/all/latest"]["type"] == "link"
    assert next(remote.walk("runs")) == ("/runs", ["v2"], ["latest"])
    assert remote.glob("**/*.csv") == ["/runs/v2/a.csv"]
    assert not caplog.messages


@pytest.mark.parametrize("pattern", ["table/*/c", "**/part/c", "t*/**/c", "table/part/**/c"])
def test_a_pattern_finds_what_matches_only_through_a_link(remote, table, pattern):
    assert remote.glob(pattern) == ["/table/part/c"]


def test_a_single_star_matches_a_link_and_its_target(remote, exported, table, caplog):
    (exported / "new").symlink_to("table")
    assert remote.glob("*/a") == ["/new/a", "/table/a"]
    assert remote.glob("n*/a") == ["/new/a"]
    assert caplog.messages == ["'/new/a' and '/table/a' are the same file, so it counts twice"]


@pytest.mark.parametrize("link", ["table/part", "table/out"])
@pytest.mark.parametrize("method", ["put", "put_file", "cp", "cp_file", "mv"])
def test_no_file_replaces_a_link_that_may_lead_to_a_directory(remote, exported, table, method, link):
    (table / "out").symlink_to("../../disk")
    before = contents(exported)
    assert error_of(getattr(remote, method), str(table / "a") if "put" in method else "table/a", link)
    assert error_of(remote.pipe, link, b"") == error_of(remote.mv, ["table/b"], [link]) == "EISDIR"
    assert contents(exported) == before


def test_the_commands_keep_a_link_to_a_directory(zlb, remote, url, exported, table, tmp_path):
    write_files(tmp_path, "table/part")
    (tmp_path / "table/a").symlink_to(table)
    assert error_of(remote.get_file, "table/a", tmp_path / "table/a") == "EISDIR"
    for words in (
        ("put", f"{tmp_path}/table/part", f"{url}/table/part"),
        ("put", f"{tmp_path}/table", f"{url}/"),
        ("get", f"{url}/table", str(tmp_path)),
        ("mv", f"{url}/table/a", f"{url}/table/part"),
        ("rm", f"{url}/table/part/../a"),
    ):
        assert zlb("files", *words).code == 6, words
    assert (table / "part").is_symlink() and (tmp_path / "table/a").is_symlink()


def test_get_brings_linked_files_and_fails_for_other_links(zlb, url, table, tmp_path):
    got = zlb("files", "get", f"{url}/table", str(tmp_path))
    assert (got.code, got.err.count("left out")) == (6, 1)
    assert contents(tmp_path / "table") == {"a": b"table/a", "b": b"old/b"}
    (table / "part").unlink()
    assert zlb("files", "get", f"{url}/table", str(tmp_path)).code == 0


def test_no_copy_of_a_tree_replaces_a_link_to_a_file(zlb, url, exported, table, tmp_path):
    (table / "part").unlink()
    write_files(tmp_path, "mine", "table/b")
    (tmp_path / "table/a").symlink_to("../mine")
    assert zlb("files", "get", f"{url}/table", str(tmp_path)).code == 6
    assert (tmp_path / "table/a").is_symlink() and (tmp_path / "table/b").read_text() == "old/b"
    (tmp_path / "table/b").write_text("newer")
    assert zlb("files", "put", str(tmp_path / "table"), f"{url}/").code == 6
    assert (table / "b").is_symlink() and (table / "a").read_text() == "mine"


def test_an_upload_through_fsspec_leaves_out_no_linked_directory(remote, exported, tmp_path):
    write_files(tmp_path, "model/config", "blobs/weights")
    (tmp_path / "model/blobs").symlink_to("../blobs")
    assert error_of(remote.put, str(tmp_path / "model"), "copy", recursive=True) == "ELOOP"
    remote.put(str(tmp_path / "model/blobs"), "named", recursive=True)
    assert contents(exported) == {"named": None, "named/weights": b"blobs/weights"}


def test_a_link_to_a_directory_can_be_switched(remote, table):
    (table / "new").symlink_to("../old")
    remote.mv("table/new", "table/part")
    assert os.readlink(table / "part") == "../old"


def test_dots_after_a_link_work_only_where_they_are_unambiguous(remote, exported, table):
    (exported / "latest").symlink_to("old")
    assert remote.cat("latest/../table/a") == b"table/a"
    assert error_of(remote.rm, "table/part/../a") == "ELOOP"


def test_dots_may_follow_a_missing_directory_but_no_broken_link(remote, exported):
    remote.makedirs("out/../logs")
    (exported / "broken").symlink_to("far/away")
    assert error_of(remote.rmdir, "broken/../logs") == "ENOLINK"
    assert (exported / "logs").is_dir()


def test_an_unreadable_directory_stops_a_copy_but_no_listing(
    remote, url, rsync, exported, forbid, tmp_path, caplog
):
    write_files(exported, "p/open/a", "p/lost+found/b")
    forbid("/p/lost+found", "/p/private")
    remote.get("p", str(tmp_path / "whole"), recursive=True)
    assert not caplog.messages
    write_files(exported, "p/private/a")
    assert remote.find("p") == remote.glob("p/*/a") == remote.glob("p/o*/a") == ["/p/open/a"]
    assert remote.du("p") == len("p/open/a")
    assert caplog.messages == 3 * ["an unreadable directory was skipped: '/p/private'"]
    remote.get("p/*/a", f"{tmp_path}/matches/")
    assert error_of(remote.find, "p/private") == error_of(remote.find, "p", on_error="raise") == "EACCES"
    assert error_of(remote.get, "p", str(tmp_path), recursive=True) == "EACCES"
    assert error_of(rsync, f"{url}/p", str(tmp_path / "synced")) == "EACCES"


def test_nothing_is_changed_through_a_link(remote, exported, table, tmp_path):
    before = contents(exported / "old")
    assert error_of(remote.pipe, "table/part/c", b"new") == "ENOTDIR"
    assert error_of(remote.client.open, "table/part/c", "r+") == "ENOTDIR"
    assert error_of(remote.open, "table/b", "ab") == "ELOOP"
    assert error_of(remote.rm, "table/part/c") == "ELOOP"
    assert error_of(remote.mv, "table/a", "table/part/") == "ENOTDIR"
    assert error_of(remote.mv, "table/b", "old/b") == "EINVAL"
    assert error_of(remote.cp, "table", "copy", recursive=True) == "ELOOP"
    assert error_of(remote.get, "table", str(tmp_path), recursive=True) == "ELOOP"
    assert error_of(remote.pipe, "table/b", b"new") == error_of(remote.cp, "table/a", "table/b") == "ELOOP"
    remote.mv("table/*", "moved/", recursive=True)
    assert (exported / "moved/part").is_symlink()
    remote.rm("moved", recursive=True)
    assert sorted(os.listdir(exported)) == ["old", "table"]
    assert contents(exported / "old") == before


@pytest.mark.parametrize("method", ["exists", "isdir", "isfile", "find", "glob", "du"])
def test_a_server_that_is_down_is_an_error(method):
    remote, _ = fsspec.url_to_fs(free_endpoints(1)[0].replace("tcp", "zlb"), patience_s=0.01)
    with remote.client, pytest.raises(NoFileServer):
        getattr(remote, method)("table/*")


@pytest.mark.parametrize("seed", range(10))
def test_generated_links_resolve_as_in_the_kernel(exported, seed):
    rng = random.Random(seed)
    write_files(exported, "f", "d/f", "d/d/f")
    for link in ("x", "y", "d/x", "d/y", "d/d/x"):
        (exported / link).symlink_to("/".join(rng.choices(["..", *".ddfxy"], k=rng.randint(1, 2))))
    with closing(SharedDirectory(exported, writable=False)) as shared:
        for _ in range(100):
            names = rng.choices("dfxy", k=rng.randint(1, 3))
            local, lookup = exported.joinpath(*names), Lookup("/".join(names).encode(), Follow.ALL)
            if local.exists() and local.resolve().is_relative_to(exported):
                assert shared.perform(lookup).handle.number == local.stat().st_ino
            else:
                assert error_of(shared.perform, lookup)


def test_a_swap_during_resolution_does_not_lead_out(exported, table):
    write_files(exported.parent, "outside/b")
    (exported / "trap").symlink_to("../outside")
    inner, seen = (exported / "old/b").stat().st_ino, set()

    def swap():
        for source, target in (("old", "spare"), ("trap", "old"), ("spare", "trap")):
            (exported / source).rename(exported / target)

    def on_call(_frame, event, _function):
        if event == "c_call" and next(countdown) == 0:
            swap()

    with closing(SharedDirectory(exported, writable=False)) as shared:
        for moment in count():
            countdown = count(moment, -1)
            sys.setprofile(on_call)
            with suppress(OSError):
                seen.add(shared.perform(Lookup(b"table/b", Follow.ALL)).handle.number)
            sys.setprofile(None)
            if not (exported / "old").is_symlink():
                break
            swap()
    assert moment > 20 and seen == {inner}


def test_a_broken_link_is_no_file_and_cannot_be_read(remote, table):
    (table / "lock").symlink_to("gone")
    assert not remote.isfile("table/lock")
    assert error_of(remote.get_mapper("table").get, "lock") == "ENOLINK"
