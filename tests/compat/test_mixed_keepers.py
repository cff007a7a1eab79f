"""Detached jobs with the previous release as submitter or keeper, and across an upgrade from any release."""

import os
import signal
from pathlib import Path

import pytest

from tests.compat.releases import (
    CURRENT,
    PREVIOUS,
    RELEASE_0_4,
    RELEASE_0_5,
    RELEASE_0_6,
    RELEASE_0_7,
    RELEASE_0_8,
    RELEASE_0_14,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SIZE = 5 << 20
"""A file of this size is a pin, and comes back in several pieces."""
MAP = """
import zlb
job = zlb.Grid().map(lambda n: [n] * 2, range(3), detach=True, keeper="lab")
print(job.result())
"""


def detach(submitter, tmp_path):
    """The item b fails until the file `fixed` exists."""
    for name in "ab":
        Path(name).write_text(name * SIZE)
    command = f"test {{}} = a -o -e {tmp_path}/fixed && cp {{}} {{}}.out && echo did {{}}"
    words = "-k", "--checkpoint", "c.db", "--send", "{}", "--return", "{}.out", command, ":::", "a", "b"
    job = submitter.run("run", "--detach", "--keeper", "lab", *words).out.strip()
    assert submitter.run("wait", job, code=6).out == "did a\n"
    (tmp_path / "fixed").touch()
    return job, words


def finish(submitter, job, words):
    submitter.run("retry", job)
    assert submitter.run("wait", job).out == "did a\ndid b\n"
    assert Path("a.out").read_text() + Path("b.out").read_text() == "a" * SIZE + "b" * SIZE
    assert "2 items came from c.db" in submitter.run("run", "--local", *words).err


def test_an_old_keeper_hands_back_its_jobs_and_keeps_a_new_one(lab, tmp_path):
    lab.start_keeper(PREVIOUS)
    job, words = detach(lab.install_submitter(PREVIOUS), tmp_path)
    submitter = lab.install_submitter(CURRENT)
    finish(submitter, job, words)
    answer = submitter.python("-c", MAP)
    assert answer.out == "[[0, 0], [1, 1], [2, 2]]\n", answer.err


@pytest.mark.nightly
def test_a_stored_command_may_still_leave_scratch_files(lab, tmp_path):
    Path("note").touch()
    command = f"test -e {tmp_path}/fixed && touch scratch && echo {{}}"
    words = "run", "--detach", "--keeper", "lab", "--send", "note", command, ":::", "a"
    keeper, submitter = lab.start_keeper(RELEASE_0_14), lab.install_submitter(RELEASE_0_14)
    stored = submitter.run(*words).out.strip()
    submitter.run("wait", stored, code=6)
    keeper.end(signal.SIGTERM)
    (tmp_path / "fixed").touch()
    lab.start_keeper(CURRENT)
    submitter = lab.install_submitter(CURRENT)
    submitter.run("retry", stored)
    assert "scratch" in submitter.run("wait", stored).err
    assert "scratch" in submitter.run("wait", submitter.run(*words).out.strip(), code=6).err


def test_an_old_submitter_uses_a_new_keeper(lab, tmp_path):
    submitter = lab.install_submitter(PREVIOUS)
    lab.start_keeper(CURRENT)
    finish(submitter, *detach(submitter, tmp_path))
    answer = submitter.python("-c", MAP)
    assert answer.out == "[[0, 0], [1, 1], [2, 2]]\n", answer.err


@pytest.mark.parametrize(
    "release",
    [
        *(
            pytest.param(release, marks=pytest.mark.nightly)
            for release in (RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8, RELEASE_0_14)
        ),
        PREVIOUS,
    ],
)
def test_half_collected_job_goes_on_after_an_upgrade(lab, tmp_path, release):
    peer = lab.start_keeper(release)
    job, words = detach(lab.install_submitter(release), tmp_path)
    peer.end(signal.SIGTERM)
    lab.start_keeper(CURRENT)
    finish(lab.install_submitter(CURRENT), job, words)


@pytest.mark.nightly
def test_an_output_reaches_its_keepers_folder_and_store_without_a_copy(lab):
    lab.start_keeper(CURRENT)
    submitter = lab.install_submitter(CURRENT)
    command = f"head -c {SIZE} /dev/zero > out; stat -c %i out > inode"
    words = (
        "run",
        "--detach",
        "--keeper",
        "lab",
        "--return",
        "out",
        "--return",
        "inode",
        "-N0",
        command,
        ":::",
        "a",
    )
    job = submitter.run(*words).out.strip()
    wait_until(lambda: any(path.stat().st_size == SIZE for path in lab.list_kept(job)))
    inode = max(lab.list_kept(job), key=os.path.getsize).stat().st_ino
    assert "cannot resume" not in submitter.run("wait", job).err
    assert Path("out").read_bytes() == bytes(SIZE)
    assert int(Path("inode").read_text()) == inode and not lab.list_kept(job)


def test_a_collected_value_does_not_stay_in_the_keepers_store(lab, tmp_path):
    lab.start_keeper(CURRENT, ZLB_STORE_DIR=str(tmp_path / "store"))
    program = f"""if True:
        import zlb
        job = zlb.Grid().map(lambda n: bytes([n]) * {SIZE}, [1, 2], detach=True, keeper="lab")
        print([value[0] for value in job.result()])
    """
    answer = lab.install_submitter(CURRENT).python("-c", program)
    assert (answer.out, "cannot resume" in answer.err) == ("[1, 2]\n", False)
    (space,) = tmp_path.glob("store/*/space-*")
    assert not [path for path in space.iterdir() if path.stat().st_size >= SIZE]


@pytest.mark.nightly
def test_a_forgotten_job_is_gone_although_its_peer_still_has_a_progress_report(lab):
    lab.start_keeper(PREVIOUS)
    job = (
        lab.install_submitter(PREVIOUS)
        .run("run", "--detach", "--keeper", "lab", "echo", ":::", "a")
        .out.strip()
    )
    submitter = lab.install_submitter(CURRENT)
    submitter.run("wait", job)
    submitter.run("forget", job)
    assert "no such job on this machine or its peers" in submitter.run("wait", job, code=6).err
