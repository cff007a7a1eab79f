"""Who may mean a pattern: programs do, while zarr and mappers mean names."""

import asyncio
import pickle

import fsspec
import pytest

from tests.support.file_servers import contents, write_files

pytestmark = pytest.mark.slow
NEW_NAMES = "run[1]", "run[12]", "run[1, 2]", "run?", "run*"


@pytest.mark.parametrize(
    "way", ["url", "mapper", "group", "pickled group", "cache", "own store", "plain wrapper"]
)
def test_a_new_array_deletes_nothing_else(way, remote, url, exported):
    zarr = pytest.importorskip("zarr")
    from fsspec.implementations.asyn_wrapper import AsyncFileSystemWrapper

    write_files(exported, "run1/a", "run2/a")
    array = {"shape": (2,), "dtype": "i4", "overwrite": True}
    for name in NEW_NAMES[:3] if way in ("own store", "plain wrapper") else NEW_NAMES:
        if way == "url":
            zarr.create_array(f"{url}/{name}", **array)
        elif way == "mapper":
            zarr.create_array(remote.get_mapper(name), **array)
        elif way == "group":
            zarr.open_group(fsspec.get_mapper(url), mode="a").create_array(name, **array)
        elif way == "pickled group":
            pickle.loads(pickle.dumps(zarr.open_group(url, mode="a"))).create_array(name, **array)
        elif way == "cache":
            zarr.create_array(f"simplecache::{url}/{name}", **array)
        else:
            files, _ = fsspec.url_to_fs(url, asynchronous=way == "own store")
            wrapper = AsyncFileSystemWrapper(files, asynchronous=True)
            zarr.create_array(zarr.storage.FsspecStore(wrapper, path=f"/{name}"), **array)
        assert (exported / name / "zarr.json").exists()
    assert remote.cat("run[21]/a") == {"/run1/a": b"run1/a", "/run2/a": b"run2/a"}


@pytest.mark.parametrize("name", NEW_NAMES)
def test_the_keys_and_the_root_of_a_mapper_are_names(name, remote, exported):
    write_files(exported, "run1", "run2")
    mapper = remote.get_mapper("/")
    assert mapper.get(name) is None and mapper.pop(name, None) is None
    assert mapper.getitems([name, "run2"], on_error="omit") == {"run2": b"run2"}
    with pytest.raises(KeyError):
        del mapper[name]
    with pytest.raises(FileNotFoundError):
        mapper.delitems([name])
    remote.get_mapper(name).clear()
    assert contents(exported) == {"run1": b"run1", "run2": b"run2"}


@pytest.mark.parametrize("options", [{}, {"recursive": True}, {"recursive": True, "maxdepth": 2}])
@pytest.mark.parametrize("path", ["a[12]", ["b1", "a[12]"]])
def test_brackets_alone_make_no_pattern_for_a_removal_or_a_move(path, options, remote, exported):
    write_files(exported, "a1", "b1", "c1")
    with pytest.raises(FileNotFoundError, match=r"pass the result of glob\(\)"):
        remote.rm(path, **options)
    with pytest.raises(FileNotFoundError, match=r"pass the result of glob\(\)"):
        remote.mv(path, "to/", **options)
    assert remote.find("/") == ["/a1", "/b1", "/c1"]
    remote.rm(remote.glob("a[12]"), **options)
    remote.rm("[bd]?", **options)
    assert remote.find("/") == ["/c1"]


def test_a_programs_own_wrapper_takes_patterns(remote, exported):
    wrappers = pytest.importorskip("fsspec.implementations.asyn_wrapper")
    write_files(exported, "run1", "run3")
    asyncio.run(wrappers.AsyncFileSystemWrapper(remote)._rm("ru?[12]"))
    assert list(contents(exported)) == ["run3"]


def test_a_read_that_finds_no_such_index_tries_the_pattern(remote, exported, caplog):
    write_files(exported, "d/p1")
    assert remote.cat("d/p[1]") == remote.cat("*/p[1]") == {"/d/p1": b"d/p1"}
    remedy = "to get FileNotFoundError instead, write [[] for [, or use open()"
    assert caplog.messages == [
        f"nothing is called '{path}', so it is a pattern for '/d/p1' (1 in all): {remedy}"
        for path in ("d/p[1]", "*/p[1]")
    ]
    for read, path in (remote.cat, "d/p[[]1]"), (remote.cat, "*/p[[]1]"), (remote.open, "d/p[1]"):
        with pytest.raises(FileNotFoundError):
            read(path)
    assert remote.cat("d/p[1]*") and len(caplog.messages) == 2
    remote.cp("d/p[1]", "copy/", recursive=True)
    remote.cp(["d/p[1]"], "listed/", recursive=True)
    remote.get("d/p[1]", f"{exported}/down")
    remote.put(f"{exported}/d/p[1]", "up")
    assert remote.find("/") == ["/copy/p1", "/d/p1", "/down/p1", "/listed/p1", "/up/p1"]


def test_an_index_stays_a_name_if_it_exists_or_matches_nothing(remote, exported):
    write_files(exported, "d/p1", "d/p[1]")
    assert remote.cat("d/p[1]") == b"d/p[1]"
    assert list(remote.cat("*/p[1]")) == ["/d/p[1]"]
    assert isinstance(remote.cat(["d/p[2]"], on_error="return")["/d/p[2]"], FileNotFoundError)


@pytest.mark.parametrize("path", ["d/p[1]", "*/p[1]"])
def test_a_missing_index_is_no_pattern_for_a_removal_or_a_move(path, remote, exported):
    write_files(exported, "d/p1")
    with pytest.raises(FileNotFoundError):
        remote.rm(path, recursive=True)
    with pytest.raises(FileNotFoundError):
        remote.rm(remote.expand_path(path, recursive=True))
    for options in ({}, {"recursive": True, "maxdepth": 2}):
        with pytest.raises(FileNotFoundError):
            remote.mv(path, "to/", **options)
    assert remote.find("/") == ["/d/p1"]
