"""Items reach included paths by every spelling, in both kinds of copy, here and on a peer that has none of them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.deliveries import read_tree
from tests.support.project_trees import write_files
from tests.support.separate_peers import start_separate_peers

pytestmark = pytest.mark.slow
both_copies = pytest.mark.parametrize("overlay", ["1", "0"])


@pytest.fixture(scope="module")
def peers(tmp_path_factory):
    top = tmp_path_factory.mktemp("included").resolve()
    write_files({top / "own/.settings": "own\n", top / "own/raw/a": "the peer's\n"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(top / "own"))
        with start_separate_peers(top, 1) as peers:
            patch.undo()
            yield peers


@pytest.fixture(autouse=True)
def disk(project, peers, tmp_path, monkeypatch):
    """The submitter's files, with the project in its home."""
    disk = peers.home / tmp_path.name
    write_files({disk / "me/study/count": "cat ~/raw/a\n", disk / "me/.settings": "own\n"})
    monkeypatch.chdir(disk / "me/study")
    write_files({"../raw/a": "a\n", "../raw/old": "", "../bin/tool": "#!/bin/sh\necho tool\n"})
    write_files({disk / "big/b": "b\n", disk / "ref/genome": "g\n", disk / "ref/other": ""})
    os.chmod("../bin/tool", 0o755)
    (disk / "my out").mkdir()
    os.symlink(disk / "big", "../scratch")
    os.symlink("../scratch", "link")
    monkeypatch.setenv("HOME", str(disk / "me"))
    monkeypatch.setenv("PATH", f"{disk}/me/bin:/usr/bin:/bin")
    monkeypatch.setenv("ZLB_STATE_DIR", str(peers.state_dir))
    return disk


def python(*words):
    end = subprocess.run(
        [sys.executable, *words], input="", capture_output=True, text=True, timeout=120, check=False
    )
    assert end.returncode == 0, end.stderr
    return end


def run(*words):
    return python("-m", "zlb", "run", "--project", "-kj1", *words)


@pytest.mark.sampled(2)
@both_copies
@pytest.mark.parametrize("is_remote", [True, False])
def test_commands_read_and_change_parts_and_undo_restores_them(disk, peers, monkeypatch, overlay, is_remote):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    monkeypatch.setenv("ZLB_INCLUDE", f"~/bin:{disk}/ref" + "/genome" * is_remote)
    before = read_tree(disk)
    options = [f"--include={path}" for path in ("../raw", "link", disk / "my out")]
    options += ["--peer", *peers.endpoints] * is_remote
    reads = f"cat ../raw/a link/b ~/scratch/b {disk}/big/b {disk}/ref/genome ~/.settings"
    reads += "; sh count; tool; find ~/raw -name a"
    writes = (
        rf"rm ~/raw/old; echo {{}} >> link/log; echo {{}} >> {disk}/ref/genome; touch {disk}/my\ out/{{}}"
    )
    writes += f" '{disk}/my out/'{{}}"
    end = run(*options, f"set -e; {reads}; {writes}", ":::", "1", "2")
    assert end.stdout.split() == [*"abbbg", "own", "a", "tool", f"{disk}/me/raw/a"] * 2
    assert sorted((disk / "big/log").read_text().split()) == ["1", "2"]
    assert sorted((disk / "ref/genome").read_text().split()) == ["1", "2", "g"]
    assert (sorted(os.listdir(disk / "my out")), os.listdir("../raw")) == (["1", "2"], ["a"])
    assert "outside" not in end.stderr
    os.chdir(disk / "big")
    python("-m", "zlb", "undo")
    assert read_tree(disk) == before


def test_a_single_file_is_replaced_here():
    run("--include=../raw/a", "sed -i s/a/{}/ ~/raw/a", ":::", "b")
    assert Path("../raw/a").read_text() == "b\n"


MAIN = """
import os, sys, zlb, shelved
from pathlib import Path
def work(path):
    with open(os.path.expanduser("~/raw/log"), "a") as log:
        log.write(shelved.read())
    Path(f"{path}.{type(path).__name__}").touch()
    return Path(path).read_text(), str(Path.home() / "raw")
with zlb.Pool(where=sys.argv[1], project=zlb.Project(include=["../raw", "../shelf"]), requirements=[]) as pool:
    print(pool.map(work, [os.path.abspath("../raw/a"), zlb.File("../raw/a")]))
"""


@pytest.mark.sampled(2)
@both_copies
def test_calls_import_from_a_part_and_append_to_it(disk, peers, monkeypatch, overlay):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    monkeypatch.setenv("PYTHONPATH", str(disk / "me/shelf"))
    path = f"{disk}/me/raw/a" if overlay == "1" else "../raw/a"
    write_files({"main.py": MAIN, "../shelf/shelved.py": f"def read(): return open({path!r}).read()"})
    assert python("main.py", *peers.endpoints).stdout.strip() == str([("a\n", f"{disk}/me/raw")] * 2)
    assert Path("../raw/log").read_text() == "a\na\n"
    assert {"a.str", "a.PosixPath"} < set(os.listdir("../raw"))


@pytest.mark.sampled(2)
@both_copies
def test_the_home_leads_into_the_project_itself(peers, monkeypatch, overlay):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    write_files({"copy.sh": 'cp "$HOME"/study/count ~/study/$1'})
    run("--peer", *peers.endpoints, "sh copy.sh", ":::", "first")
    listed = run("--peer", *peers.endpoints, ":::", "cp ~/study/first ~/study/second; printenv HOME")
    assert Path("second").read_text() == Path("count").read_text()
    assert listed.stdout.endswith("/own\n")


def test_a_checkpoint_compares_the_parts():
    words = (
        "--include=../raw",
        "--checkpoint=run.db",
        "cp {} {}.out; echo {/} >> ../raw/log",
        ":::",
        "../raw/a",
        "../raw/old",
    )
    run(*words)
    write_files({"../raw/a": "new\n"})
    run(*words)
    assert sorted(Path("../raw/log").read_text().split()) == ["a", "a", "old"]
    write_files({"../raw/more": "1"})
    words = "--include=../raw", "--checkpoint=more.db", "cat $(echo ../raw)/{}re", ":::", "mo"
    run(*words)
    write_files({"../raw/more": "2"})
    assert (
        "a change to the file ../raw/more:"
        in subprocess.run(
            [sys.executable, "-m", "zlb", "run", "--project", *words],
            capture_output=True,
            text=True,
            check=False,
        ).stderr
    )


def test_a_detached_job_finds_its_parts_after_the_project_has_moved(disk, peers):
    command = "mv ../raw/a ../../big/{}; touch done"
    job = run(
        "--detach", "--peer", *peers.endpoints, "--include=../raw", "--include=../../big", command, ":::", "x"
    )
    os.renames(disk / "me", disk / "deeper/me")
    python("-m", "zlb", "wait", job.stdout.strip())
    assert ((disk / "big/x").read_text(), os.listdir("../raw")) == ("a\n", ["old"])


def test_a_script_that_names_a_container_service_gets_a_real_directory():
    write_files({"start.sh": "true podman run; pwd -P | tr / : > $1"})
    run("sh start.sh", ":::", "where")
    assert ":slot-" in Path("where").read_text()
