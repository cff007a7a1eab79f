"""Tests delete the files of a machine whose power they have cut, so none of its processes may be left."""

import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.power_cut import cut_power
from tests.support.waiting import is_alive, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: it needs Linux")

THREAD_WITHOUT_MAIN = """
import ctypes, signal, threading
threading.Thread(target=signal.pause).start()
ctypes.CDLL(None).pthread_exit(None)
"""


def test_no_descendant_outlives_a_power_cut():
    with subprocess.Popen(["sh", "-c", "(sleep 60; :); :"]) as shell:
        parent = psutil.Process(shell.pid)
        wait_until(lambda: len(parent.children(recursive=True)) == 2)
        victims = parent, *parent.children(recursive=True)
        cut_power(shell.pid)
        assert not any(is_alive(victim.pid) for victim in victims)


def test_a_process_is_alive_while_any_of_its_threads_is():
    with subprocess.Popen([sys.executable, "-IS", "-c", THREAD_WITHOUT_MAIN]) as process:
        try:
            wait_until(lambda: "zombie" in Path(f"/proc/{process.pid}/status").read_text())
            assert is_alive(process.pid)
        finally:
            process.kill()
        wait_until(lambda: not is_alive(process.pid))
