"""A command that is refused leaves the user's files as they were."""

from zlb.core.errors import ExitCode, ZlbError
from zlb.tracker.history_clients import HistoryClients

READ = '{"client":"c","operation":"read","arguments":["x"],"result":5,"invoke_ns":1,"return_ns":2}\r\n'


def test_a_recording_does_not_replace_its_task_file(call, tmp_path):
    path = tmp_path / "tasks"
    path.write_text(content := '{"kernel": "sleep"}')
    assert call("tasks", str(path), "--record", str(path)).exit_code == 2
    assert path.read_text() == content


def test_a_history_saved_as_utf16_survives_a_failed_recording(call, tmp_path, monkeypatch):
    def fail(_):
        raise ZlbError("no tracker answers", ExitCode.UNREACHABLE)

    monkeypatch.setattr(HistoryClients, "run", fail)
    path = tmp_path / "history"
    path.write_text(READ, "utf-16")
    assert call("tracker", "exercise", "--history", str(path)).exit_code == 5
    assert call("tracker", "judge", str(path)).stdout == "1 operation: linearizable\n"
