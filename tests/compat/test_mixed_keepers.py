"""Detached jobs between earlier releases and this one: as submitter, as keeper, and across an upgrade of both."""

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
    pair_releases,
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


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("of_keeper", "of_submitter"),
    pair_releases(
        (RELEASE_0_4, CURRENT),
        (CURRENT, RELEASE_0_4),
        (RELEASE_0_5, CURRENT),
        (CURRENT, RELEASE_0_5),
        (RELEASE_0_6, CURRENT),
        (CURRENT, RELEASE_0_6),
        (RELEASE_0_7, CURRENT),
        (CURRENT, RELEASE_0_7),
        (RELEASE_0_8, CURRENT),
        (CURRENT, RELEASE_0_8),
        (PREVIOUS, CURRENT),
        (CURRENT, PREVIOUS),
    ),
)
def test_either_side_may_be_old(lab, tmp_path, of_keeper, of_submitter):
    submitter = lab.install_submitter(of_submitter)
    lab.start_keeper(of_keeper)
    finish(submitter, *detach(submitter, tmp_path))
    answer = submitter.python("-c", MAP)
    assert answer.out == "[[0, 0], [1, 1], [2, 2]]\n", answer.err


@pytest.mark.parametrize(
    ("of_keeper", "of_submitter"),
    pair_releases(
        (RELEASE_0_4, RELEASE_0_4),
        (RELEASE_0_4, CURRENT),
        (RELEASE_0_5, RELEASE_0_5),
        (RELEASE_0_6, RELEASE_0_6),
        (RELEASE_0_7, RELEASE_0_7),
        (RELEASE_0_8, RELEASE_0_8),
        (PREVIOUS, PREVIOUS),
    ),
)
def test_half_collected_job_goes_on_after_an_upgrade(lab, tmp_path, of_keeper, of_submitter):
    peer = lab.start_keeper(of_keeper)
    job, words = detach(lab.install_submitter(of_submitter), tmp_path)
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
@pytest.mark.parametrize("release", [RELEASE_0_6, CURRENT])
def test_a_keeper_gives_slot_numbers_or_fails_the_items(lab, release):
    lab.start_keeper(release)
    submitter = lab.install_submitter(CURRENT)
    job = submitter.run("run", "--detach", "--keeper", "lab", "-j1", "echo {%}", ":::", "a", "b").out.strip()
    if release == CURRENT:
        assert submitter.run("wait", job).out == "1\n1\n"
    else:
        assert "needs zlb 0.7.0" in submitter.run("wait", job, code=6).err


@pytest.mark.nightly
@pytest.mark.parametrize("release", [RELEASE_0_7, CURRENT])
def test_any_peer_takes_alternative_labels_but_only_a_new_keeper(lab, release):
    lab.start_keeper(release)
    submitter = lab.install_submitter(CURRENT)
    work = "--label", "absent|lab", "echo", ":::", "a"
    assert submitter.run("run", *work).out == "a\n"
    detach = "run", "--detach", "--keeper", "lab", *work
    if release == CURRENT:
        assert submitter.run("wait", submitter.run(*detach).out.strip()).out == "a\n"
    else:
        assert "alternative labels need zlb 0.8.0" in submitter.run(*detach, code=6).err


@pytest.mark.nightly
def test_a_job_keeps_its_name_on_an_old_keeper(lab):
    lab.start_keeper(RELEASE_0_4)
    submitter = lab.install_submitter(CURRENT)
    submitter.run("run", "--detach", "--keeper", "lab", "--name", "nightly", "echo", ":::", "a")
    assert submitter.run("wait", "nightly").out == "a\n"
    assert "nightly" in submitter.run("jobs").out


@pytest.mark.nightly
def test_a_forgotten_job_is_gone_although_its_peer_still_has_a_progress_report(lab):
    lab.start_keeper(RELEASE_0_6)
    submitter = lab.install_submitter(CURRENT)
    job = submitter.run("run", "--detach", "--keeper", "lab", "echo", ":::", "a").out.strip()
    submitter.run("wait", job)
    submitter.run("forget", job)
    assert "no such job on this machine or its peers" in submitter.run("wait", job, code=6).err


@pytest.mark.nightly
def test_only_a_new_keeper_takes_a_project(lab):
    submitter = lab.install_submitter(CURRENT)
    Path("small").write_text("small")
    Path("large").write_bytes(bytes(5 << 20))
    words = "run", "--project", "--detach", "--keeper", "lab", "mv {} {}.moved", ":::", "small", "large"
    old = lab.start_keeper(RELEASE_0_5)
    assert "a project needs zlb 0.6.0" in submitter.run(*words, code=6).err
    old.end(signal.SIGTERM)
    lab.start_keeper(CURRENT)
    submitter.run("wait", submitter.run(*words).out.strip())
    assert {path.name: path.stat().st_size for path in Path().iterdir()} == {
        "small.moved": 5,
        "large.moved": 5 << 20,
    }
