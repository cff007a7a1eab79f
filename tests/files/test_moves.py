"""No move or copy through fsspec loses a file."""

import errno
import os
import random
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.file_servers import contents, write_files

pytestmark = pytest.mark.slow
NAMES = "d/a", "d/b", "d/old/a", "e/old/c"


def locate(top):
    """Return the present path of each file that has moved, by its first path."""
    places = {content.decode(): path for path, content in contents(top).items() if content}
    assert sorted(places) == sorted(NAMES)
    return {name: path for name, path in places.items() if name != path}


@pytest.mark.parametrize(
    ("method", "source", "target"),
    [
        ("mv", "d/*", "d/old/"),
        ("mv", "d/*", "e/../d//old"),
        ("mv", ["d/a", "d/old/a"], "d/"),
        ("mv", ["d/a", "d/old/a"], "e/"),
        ("mv", ["d/a", "d/b"], ["d/b", "d/a"]),
        ("mv", ["d/a", "d/b"], ["x"]),
        ("mv", ["d/a", "d/a"], ["x", "y"]),
        ("mv", ["d/a", "missing"], "e/"),
        ("mv", ["d/a", "d/b"], ["x", "e"]),
        ("mv", ["d/old", "d/b"], ["x", "x/a"]),
        ("mv", ["d/old", "d/b"], ["e/old", "e/old/a"]),
        ("mv", ["d/old", "d/a"], ["d", "d/a"]),
        ("mv", ["d", "d/a"], "e/"),
        ("mv", "d/a", "d/b/"),
        ("mv", "d/?", "missing"),
        ("mv", "d/?", "e/old/c"),
        ("cp", ["d/a", "d/b"], ["d/b", "d/a"]),
        ("cp", ["d/a", "d/old/a"], "e/"),
        ("cp", ["d/a", "d/b"], ["x"]),
        ("cp", "d/*", "d/old/"),
    ],
)
def test_a_refused_operation_changes_nothing(remote, exported, method, source, target):
    write_files(exported, *NAMES)
    before = contents(exported)
    with pytest.raises((OSError, ValueError)):
        getattr(remote, method)(source, target, recursive=True)
    assert contents(exported) == before


@pytest.mark.parametrize(
    ("source", "target", "options", "moved"),
    [
        ("d/*", "d/", {"recursive": True}, {}),
        ("d/a", "done/", {}, {"d/a": "done/a"}),
        ("e", "done/", {}, {"e/old/c": "done/old/c"}),
        ("d/*", "e", {}, {"d/a": "e/a", "d/b": "e/b"}),
        ("e/*", "d", {"recursive": True}, {"e/old/c": "d/old/c"}),
        ("e/**", "x", {"recursive": True}, {"e/old/c": "x/old/c"}),
        ("d/**/a", "x/", {}, {"d/a": "x/a", "d/old/a": "x/old/a"}),
        ("d/", "x/", {"recursive": True, "maxdepth": 1}, {"d/a": "x/a", "d/b": "x/b"}),
        (["d/b", "d/a"], ["d/c", "d/b"], {}, {"d/a": "d/b", "d/b": "d/c"}),
        (["e", "e/old/c"], ["x", "x/old/c"], {}, {"e/old/c": "x/old/c"}),
    ],
)
def test_moves(remote, exported, source, target, options, moved):
    write_files(exported, *NAMES)
    inodes = {name: (exported / name).stat().st_ino for name in NAMES}
    remote.mv(source, target, **options)
    assert locate(exported) == moved
    assert all((exported / path).stat().st_ino == inodes[name] for name, path in moved.items())


def test_a_merged_directory_is_removed_and_brackets_may_be_literal(remote, exported):
    write_files(exported, "d/s/a[1]", "e/s/a1")
    remote.mv("d/*", "e", recursive=True)
    remote.mv("e/s/a[1]", "x")
    assert contents(exported) == {"d": None, "e": None, "e/s": None, "e/s/a1": b"e/s/a1", "x": b"d/s/a[1]"}


def test_a_move_between_file_systems_copies(remote, exported, monkeypatch):
    def rename(*_):
        raise OSError(errno.EXDEV, "another file system")

    write_files(exported, *NAMES)
    monkeypatch.setattr(remote.client, "rename", rename)
    remote.mv(["d/a", "e"], "x/", recursive=True)
    assert locate(exported) == {"d/a": "x/a", "e/old/c": "x/e/old/c"}
    assert not (exported / "e").exists()


def test_a_written_file_is_readable_after_its_directory_has_moved(remote):
    remote.mkdir("staging")
    remote.touch("staging/new")
    remote.mv("staging/new", "staging/part")
    remote.mv("staging", "table")
    remote.makedirs("staging/part")
    with remote.open("table/part", "ab") as file:
        file.write(b"rows")
    assert remote.cat("table/part") == b"rows"


def test_a_recursive_copy_creates_its_target(remote, exported):
    write_files(exported, *NAMES)
    remote.cp("d/?", "x/y/", recursive=True)
    assert contents(exported / "x/y") == {"a": b"d/a", "b": b"d/b"}


def test_namesakes_are_neither_downloaded_nor_uploaded(remote, exported):
    write_files(exported, *NAMES)
    with pytest.raises(FileExistsError):
        remote.get(["d/a", "d/old/a"], f"{exported}/x/")
    with pytest.raises(FileExistsError):
        remote.put([f"{exported}/d/a", f"{exported}/d/old/a"], "x/")
    assert not (exported / "x").exists()


def draw_operation(rng, tree):
    """Return a shell line, and the same as a method of fsspec with its paths."""
    files = sorted(path for path in tree if tree[path] is not None)
    directories = sorted(tree.keys() - set(files))
    directory, other = rng.choices(directories, k=2)
    one, fresh = rng.choice(sorted(tree)), f"{directory}/{rng.choice('abcd')}"
    several = rng.sample(files, min(len(files), 2))
    anywhere = rng.choice([fresh, directory, directory + "/", rng.choice(files)])
    # If a pattern matches just one directory, fsspec's own suite demands a copy of its content instead.
    entries = [path for path in tree if os.path.dirname(path) == other]
    copied = entries[0] if len(entries) == 1 else f"{other}/*"
    return rng.choice(
        [
            (f"mv {one} {anywhere}", "mv", one, anywhere),
            (f"mv {other}/* {directory}/", "mv", f"{other}/*", directory + "/"),
            (f"mv {' '.join(several)} {directory}", "mv", several, directory),
            (f"mv {other} {several[0]} {directory}", "mv", [other, several[0]], directory),
            (f"cp -r {one} {anywhere}", "cp", one, anywhere),
            (f"cp -r {copied} {directory}/", "cp", copied, directory + "/"),
            (f"cp {' '.join(several)} {directory}", "cp", several, directory),
            (f"rm -r {other}/[ab]", "rm", f"{other}/[ab]"),
        ]
    )


@pytest.mark.sampled(3)
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: needs GNU coreutils")
@pytest.mark.parametrize("seed", range(8))
def test_generated_operations_agree_with_coreutils(remote, exported, tmp_path, seed):
    """Where coreutils succeed, so does zlb, with the same result. Where they fail, zlb loses no source."""
    rng, local = random.Random(seed), tmp_path / "local"
    write_files(exported, *NAMES)
    for step in range(20):
        remote.pipe(f"new{step % 2}/s{step}/{rng.choice('abcd')}", b"%d" % step)
        shutil.copytree(exported, local)
        before = contents(exported)
        line, method, *paths = draw_operation(rng, before)
        words = subprocess.check_output(f"echo {line}", shell=True, cwd=local, text=True).split()
        shell = subprocess.run(words, cwd=local, capture_output=True, check=False)
        sources = tuple(word + "/" for word in words[1:-1] if method != "rm")
        needed = {content for path, content in before.items() if (path + "/").startswith(sources)}
        if method == "rm":  # brackets alone make no pattern for it
            paths = [remote.glob(*paths)]
        with suppress(OSError):
            getattr(remote, method)(*paths, recursive=True)
        if shell.returncode == 0 and needed <= set(contents(local).values()):
            assert contents(exported) == contents(local), line
        else:
            assert needed <= set(contents(exported).values()), line
        shutil.rmtree(local)


def test_a_merge_does_not_overwrite_a_later_source(remote, exported):
    write_files(exported, "d/a", "e/a")
    before = contents(exported)
    with pytest.raises(FileExistsError, match="later source"):
        remote.mv(["d", "e/a"], ["e", "x"], recursive=True)
    assert contents(exported) == before


@pytest.mark.parametrize(
    ("sources", "options", "warning"),
    [
        (["d/b", "e"], {}, "'/e' is a directory in a list"),
        (["d/a", "missing"], {"on_error": "ignore"}, ""),
        (["d/a", "d/b"], {}, ""),
    ],
)
def test_a_copy_of_a_list_says_that_it_drops_directories(remote, exported, sources, options, warning, caplog):
    write_files(exported, *NAMES)
    remote.cp(sources, "x/", recursive=True, **options)
    assert warning in caplog.text and bool(caplog.text) == bool(warning)


def test_the_existing_part_of_a_path_is_literal(remote, exported):
    write_files(exported, "r[12]/a", "r[12]/s[1]/b", "r1/c", "r1/s1/d", "to/e")
    remote.cp("r[12]", "to", recursive=True)
    remote.put(f"{exported}/r[12]", "up", recursive=True)
    remote.get("r[12]/", f"{exported}/down", recursive=True)
    for copy in ("to/r[12]", "up", "down"):
        assert contents(exported / copy) == contents(exported / "r[12]")
    with pytest.raises(FileNotFoundError):
        remote.rm("r[12]/c")
    remote.rm("r[12]/*/", recursive=True)
    assert remote.cat("r[12]/*") == {"/r[12]/a": b"r[12]/a"}
    remote.rm("r[12]", recursive=True)
    assert remote.cat("r[12]/c") == {"/r1/c": b"r1/c"}
    remote.get_mapper("r[1]").clear()
    assert (exported / "r1/c").exists()


def test_a_missing_name_that_matches_others_is_reported(remote, exported, caplog):
    write_files(exported, "r1/a", "r2/a")
    remote.cat(["r[12]/*", "r?/a"])
    remote.cat(["r[34]/a", "r1/a"])
    assert not caplog.messages
    remote.cat("/r[12]/a")
    assert caplog.messages == [
        "nothing is called '/r[12]/a', so it is a pattern for '/r1/a' (2 in all)",
    ]


def test_an_index_is_literal_below_a_wildcard_too(remote, exported):
    write_files(exported, "d/run[1]/a", "d/run1/a")
    assert list(remote.cat("*/run[1]/*")) == ["/d/run[1]/a"]
    remote.rm("*/run[1]", recursive=True)
    assert remote.find("d") == list(remote.cat("*/run[12]/*")) == ["/d/run1/a"]
