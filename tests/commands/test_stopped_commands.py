"""A command that is stopped gets SIGTERM first, and one that meets a full disk gets a second chance."""

import errno
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.processes import BEGUN_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
# The trap starts programs, and holds none of the command's pipes.
SCRIPT = "trap 'sleep 0.2 && touch cleaned' EXIT; touch began; sleep 600"
COMMAND = "--workdir", ".", "bash {} >log 2>&1; touch continued", ":::", "script"


def test_a_timeout_lets_traps_run():
    Path("script").write_text(SCRIPT)
    ended = zlb_run("--local", f"--timeout={BEGUN_S}", *COMMAND)
    assert ended.code == 6
    assert Path("cleaned").exists() and not Path("continued").exists()


def test_traps_run_on_a_peer_although_the_submitter_has_exited(near):
    Path("script").write_text(SCRIPT)
    with subprocess.Popen([sys.executable, "-m", "zlb", "run", *near.option, *COMMAND]) as process:
        wait_until(Path("began").exists)
        process.send_signal(signal.SIGINT)
    wait_until(Path("cleaned").exists)


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: it needs /dev/full")
def test_an_item_that_fills_another_disk_is_not_repeated(tmp_path, caplog):
    Path("script").write_text(f"echo started >>{tmp_path}/starts; LC_ALL=C cat script >/dev/full")
    ended = zlb_run("--local", "--send", "{}", "sh", ":::", "script")
    assert ended.code == 6 and "set ZLB_STORE_DIR" not in ended.err + caplog.text
    assert (tmp_path / "starts").read_text() == "started\n"


def fill_store(starts):
    import shutil

    usage = shutil.disk_usage(".")._replace(free=0)
    shutil.disk_usage = lambda _: usage
    with open(starts, "a") as file:
        file.write("x")
    raise OSError(errno.ENOSPC, "No space left")


def test_an_item_that_fills_the_store_is_repeated_once_if_it_has_retries(tmp_path):
    Path("input").touch()
    with zlb.Grid(1, files=["input"]) as grid:
        for retries, expected in (0, "x"), (3, "xx"):
            starts = tmp_path / f"starts-{retries}"
            assert grid.options(retries=retries).submit(fill_store, starts).exception()
            assert starts.read_text() == expected
