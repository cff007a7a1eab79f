"""The end of what an item has printed is visible while it runs, and after its job was cancelled."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.client.tally import ProgramTallies
from zlb.cli.output.running_output import _drop_overlap
from zlb.commands.worker import capture
from zlb.core.limits import RUNNING_ITEMS_MAX
from zlb.drivers.system.peak_memory import PeakMeter
from zlb.jobs.folder import JobFolder, list_folders
from zlb.jobs.recorder import describe_new_job
from zlb.maps.journal import Journal
from zlb.protocols.calls.volunteer import VolunteerFilter
from zlb.protocols.jobs.access import hide_items
from zlb.wire.call_messages import CallOutput
from zlb.workspace.directory.running_call import RunningBatch, running


def list_printed(desk):
    return [
        (item.output, item.error)
        for one in list_folders(desk.state_dir)
        if one.exists()
        for item in one.read_summary().running
    ]


@pytest.mark.slow
def test_a_detached_command_shows_its_output_while_it_runs_and_after_cancel(desk):
    job = desk("run", "--detach", "seq 9999; echo loss {} >&2; sleep 600", ":::", "nan").out.strip()
    wait_until(lambda: any(error for _, error in list_printed(desk)))
    shown = desk("logs", job).out
    assert shown.startswith("#1 nan: running (") and shown.endswith("    9999\n    loss nan\n")
    (event,) = desk("logs", job, "--json").events
    assert (event["event"], event["stderr"]) == ("running", "loss nan\n")
    assert event["stdout"].startswith("…") and len(event["stdout"]) < 1100
    desk("cancel", job)
    wait_until(lambda: not JobFolder.locate(desk.state_dir, job).has_runner())
    shown = desk("logs", job).out
    assert shown.startswith("#1 nan: cancelled (") and shown.endswith("    9999\n    loss nan\n")
    assert "again" not in shown and not desk("logs", job, "--failed").out
    assert [event["status"] for event in desk("logs", job, "--json").events] == ["cancelled"]


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--line-buffer",)])
def test_an_attached_command_on_a_peer_is_printed_once(desk, peer, tmp_path, options):
    endpoint = peer("--slots", "1", more={"ZLB_STATE_DIR": str(desk.state_dir)}).endpoint
    command = f"echo {{}}; until [ -e {tmp_path}/go ]; do sleep 0.1; done"
    with ThreadPoolExecutor() as thread:
        run = thread.submit(desk, "run", "--peer", endpoint, *options, command, ":::", "hello")
        try:
            wait_until(lambda: list_printed(desk) == [("hello\n", "")])
        finally:
            (tmp_path / "go").touch()
    assert run.result().out == "hello\n"


@pytest.mark.slow
def test_a_call_shows_its_prints_and_following_repeats_none(desk):
    def train(_):
        import time

        print("epoch 1")
        while not Path("go").exists():
            time.sleep(0.05)
        print("epoch 2")
        time.sleep(600)

    job = zlb.Grid(1).map(train, [0], detach=True)
    command = [sys.executable, "-m", "zlb", "logs", "-f", job.id]
    with subprocess.Popen(command, env=desk.environment, stdout=subprocess.PIPE, text=True) as logs:
        try:
            assert [logs.stdout.readline() for _ in range(2)][1] == "    epoch 1\n"
            Path("go").touch()
            assert [logs.stdout.readline() for _ in range(2)][1] == "    epoch 2\n"
        finally:
            job.cancel()
    wait_until(lambda: "cancelled" in desk("logs", job.id).out)
    assert desk("logs", job.id).out.endswith("    epoch 1\n    epoch 2\n")


def test_a_chatty_command_sends_few_bytes_and_a_silent_one_none(monkeypatch):
    sent, pauses = [], []

    class Pipes:
        is_open = True

        def read(self, timeout_s):
            pauses.append(timeout_s)
            self.is_open = len(pauses) < 20
            return [(index, b"%d" % len(pauses) * 9000) for index in (0, 1) if len(pauses) <= 10]

    monkeypatch.setattr(capture, "ChildPipes", lambda process: Pipes())
    monkeypatch.setattr(running, "pool", SimpleNamespace(send_tail=lambda stream, tail: sent.append(tail)))
    monkeypatch.setattr(running, "batch", RunningBatch(PeakMeter()))
    capture.OutputCapture(None, capture.StreamRules(0, None, False)).read(None)
    assert len(sent) == 20 and pauses[0] >= 1
    assert sum(map(len, sent)) / sum(pauses[:11]) < 500


def test_a_summary_of_many_chatty_items_stays_small_and_private():
    journal = Journal(describe_new_job("commands", "train"))
    batch = SimpleNamespace(stdout_tail=b"\xff" * 4096, stderr_tail=b"\xff" * 4095 + b"!", where="")
    for number in range(100):
        journal.note_row(number, [number])
    journal.follow(ProgramTallies().add_map("train", 100), lambda: [(number, batch) for number in range(100)])
    summary = journal.summarize()
    assert [item.error[-1] for item in summary.running] == ["!"] * RUNNING_ITEMS_MAX
    assert len(msgspec.msgpack.encode(summary)) < 64 * 1024
    assert not hide_items(summary).running


def test_tails_of_a_volunteer_pass_after_its_prints_were_cut():
    volunteer = VolunteerFilter({1: SimpleNamespace(printed_bytes=1 << 30)})
    assert volunteer.check(CallOutput(1, 1, b"", b"tail")) == CallOutput(1, 1, b"", b"tail")
    assert volunteer.check(CallOutput(1, 1, b"print", b"tail")) is None


@pytest.mark.parametrize(
    ("shown", "tail", "new"),
    [
        ("", "a\n", "a\n"),
        ("a\n", "a\na\n", "a\n"),
        ("…b\nc\n", "…c\nd\n", "d\n"),
        ("…c\n", "b\nc\n", ""),
        ("a", "…z", "…z"),
    ],
)
def test_following_shows_what_a_tail_adds(shown, tail, new):
    assert _drop_overlap(shown, tail) == new
