"""`zlb tasks`: what it reads, what it says of bad lines, and what it prints."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from click.testing import Result

from zlb.core.errors import ExitCode
from zlb.core.events import Event, LoadHeard, TaskEnded
from zlb.core.ids import NodeId
from zlb.core.limits import MS
from zlb.core.load import Load
from zlb.core.work import Hit, Task
from zlb.tasks import submit as run_tasks
from zlb.wire import values

Call = Callable[..., Result]


@pytest.fixture
def given(monkeypatch: pytest.MonkeyPatch) -> list[Task]:
    """The tasks that would have been run; the second fails, the others hit their first integer."""
    taken: list[Task] = []

    def run(
        tasks: Sequence[Task], _peers: object, on_event: Callable[[Event], None], _stop: object, state_dir
    ) -> int:
        for number, task in enumerate(tasks):
            hits = (Hit(task.search.start, b"\xab"),) if number != 1 else ()
            on_event(TaskEnded(task.id, hits, "" if hits else "broken", NodeId("p-1"), 20 * MS))
        taken.extend(tasks)
        return 0

    monkeypatch.setattr(run_tasks, "run_tasks", run)
    return taken


def write(tmp_path: object, *lines: str) -> str:
    path = f"{tmp_path}/tasks.jsonl"
    with open(path, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write("\n".join(lines))
    return path


def test_each_line_is_a_task_and_has_a_line_of_result(
    call: Call, given: list[Task], tmp_path: object
) -> None:
    line = '{"kernel": "sleep", "params": {"seconds": 0.02}, "range": "5:9", "cost": "20ms", "hits": 2}'
    result = call("tasks", write(tmp_path, line, "", '{"kernel": "sleep"}'))
    assert [task.search[0::2][:1] + task.search[2:5] for task in given] == [
        ("sleep", 5, 9, 2),
        ("sleep", 0, 1, 1),
    ]
    assert [task.cost_ns for task in given] == [20 * MS, 100 * MS]
    first, second = map(json.loads, result.stdout.splitlines())
    assert first == {
        "event": "task",
        "line": 1,
        "hits": [{"n": "5", "digest": "ab"}],
        "worker": "p-1",
        "busy_s": 0.02,
        "error": "",
    }
    assert (second["line"], second["error"]) == (3, "broken")
    assert result.exit_code == ExitCode.FAILED and "2 tasks" in result.stderr and "1 failed" in result.stderr


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("nonsense", "tasks.jsonl: line 2: not valid JSON: Expecting value at character 1"),
        ("\udcff", "line 2: not UTF-8"),
        ('{"kernel": "md5", "params": {"prefix": "@salt"}}', "prefix: '@salt' is ambiguous"),
        ("[1]", "an object like"),
        ('{"function": "words.count"}', "use zlb.Grid().submit"),
        ('{"kernel": "count_words"}', "use zlb.Grid().submit"),
        ('{"kernel": "nope"}', "nope"),
        ('{"kernel": "sleep", "size": 3}', "unknown key 'size'"),
        ('{"kernel": "sleep", "params": {"seconds": -1}}', "seconds"),
        ('{"kernel": "sleep", "params": 3}', "params must be an object"),
        ('{"kernel": "sleep", "range": "9:5"}', "line 2"),
        ('{"kernel": "sleep", "cost": "long"}', "long"),
        ('{"kernel": "sleep", "hits": 0}', "hits must be an integer"),
        ('{"kernel": "sleep", "hits": true}', "hits must be an integer"),
        ("[" * 100_000, "line 2"),
    ],
)
def test_a_wrong_line_is_named_and_nothing_runs(
    call: Call, given: list[Task], tmp_path: object, line: str, why: str
) -> None:
    result = call("tasks", write(tmp_path, '{"kernel": "sleep"}', line))
    assert result.exit_code == ExitCode.USAGE and not given
    assert why in result.stderr and len(result.stderr.splitlines()) <= 3, result.stderr


def test_a_task_saved_by_powershell_can_have_byte_parameters(
    call: Call, given: list[Task], tmp_path: Path
) -> None:
    params = {"prefix": "é", "suffix": "hex:00ff", "at_least": "0f" * 16}
    line = json.dumps({"kernel": "md5", "params": params}, ensure_ascii=False)
    (tmp_path / "tasks").write_text(f"{line}\r\n", encoding="utf-16")
    assert call("tasks", str(tmp_path / "tasks")).exit_code == 0
    assert given[0].search.params == values.pack(
        {"prefix": b"\xc3\xa9", "suffix": b"\0\xff", "at_least": b"\x0f" * 16}
    )


def test_a_file_without_tasks_is_refused(call: Call, given: list[Task], tmp_path: object) -> None:
    result = call("tasks", write(tmp_path, "", " "))
    assert result.exit_code == ExitCode.USAGE and "no tasks" in result.stderr and not given


@pytest.mark.slow
def test_a_recorded_run_is_shown_and_simulated_again(
    call: Call, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def run(
        tasks: Sequence[Task], _peers: object, on_event: Callable[[Event], None], _stop: object, state_dir
    ) -> int:
        for number, task in enumerate(tasks):
            name = NodeId(f"p-{number % 2}")
            on_event(LoadHeard(name, Load(40 * MS, 1.0, 2, 1, 30 * MS)))
            on_event(TaskEnded(task.id, (), "", name, 20 * MS))
        return 0

    monkeypatch.setattr(run_tasks, "run_tasks", run)
    record = tmp_path / "run.jsonl"
    lines = ['{"kernel": "sleep", "cost": "20ms"}'] * 8
    assert call("tasks", write(tmp_path, *lines), "--record", str(record)).exit_code == 0
    written = [json.loads(line) for line in record.read_text().splitlines()]
    assert [one["event"] for one in written] == ["submitted"] * 8 + ["peer", "task"] * 8
    assert (
        written[8].items() >= {"node": "p-0", "slots": 1, "load_s": 0.04, "tasks_s": 0.03, "queue": 2}.items()
    )
    assert written[9].items() >= {"line": 1, "worker": "p-0", "busy_s": 0.02}.items()

    record.write_text(record.read_text().replace("\n", " \r\n\r\n"), encoding="utf-16")
    result = call("sim", "balance", "--replay", str(record), "--json", "--out", str(tmp_path))
    real, simulated = map(json.loads, result.stdout.splitlines())
    assert (real["policy"], real["finished"], real["messages_per_s"]) == ("recorded", 8, None)
    assert (simulated["peers"], simulated["finished"]) == (2, 8)
    assert "recorded" in (tmp_path / "balance.html").read_text()


def test_a_record_that_cannot_be_written_is_said_before_anything_runs(
    call: Call, given: list[Task], tmp_path: Path
) -> None:
    result = call("tasks", write(tmp_path, '{"kernel": "sleep"}'), "--record", f"{tmp_path}/no/run.jsonl")
    assert result.exit_code == ExitCode.USAGE and not given
    assert result.stderr.endswith("run.jsonl: No such file or directory\n")


def test_a_full_disk_costs_the_record_and_no_result(call: Call, given: list[Task], tmp_path: Path) -> None:
    lines = ['{"kernel": "sleep"}'] * 300
    result = call("tasks", write(tmp_path, *lines), "--record", "/dev/full")
    assert result.exit_code == ExitCode.FAILED and len(result.stdout.splitlines()) == 300
    assert result.stderr.endswith("file /dev/full: No space left on device\n")
