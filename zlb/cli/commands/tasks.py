"""`zlb tasks`: run single tasks of a file on peers, which share them among each other."""

import json
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.reachable_peers import find_endpoints, reaching_peers
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import EndpointSilent, Event, FalseResult, LoadHeard, Notice, TaskEnded
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND, TASK_FILE_BYTES_MAX
from zlb.core.range_syntax import parse_range
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import name_input, read_chunks

if TYPE_CHECKING:
    from zlb.core.work import Task
    from zlb.kernels import Kernel

Endpoints = tuple[Endpoint, ...]

KEYS = "kernel", "params", "range", "cost", "hits"
BYTE_PARAMS = "prefix", "suffix", "target", "at_least"
TASKS_MAX = 1_000_000
"""Some 1 GB of memory."""

EPILOG = """\b
A line of FILE: {"kernel": "sha256", "params": {"difficulty": 16}, "range": ":1e6", "cost": "50ms", "hits": 1}
Only kernel is required.

\b
Examples:
  zlb tasks tasks.jsonl --peer tcp://127.0.0.1:7001
  seq 1000 | sed 's/.*/{"kernel": "sleep"}/' | zlb tasks - --peer tcp://127.0.0.1:7001
"""


@shared.command("tasks", epilog=EPILOG)
@click.argument("file", type=click.File("rb"), metavar="FILE")
@reaching_peers("Where")
@option(
    "--record",
    heading="Output",
    type=types.FILE,
    help="Record task placement and loads for zlb-sim balance --replay.",
)
@option("-q", "--quiet", is_flag=True, help="No summary.")
@click.pass_context
def tasks(
    ctx: click.Context, file: IO[bytes], peer: Endpoints, tracker: Endpoints, record: Path | None, quiet: bool
) -> None:
    """Run the tasks in FILE (- for stdin), which has one JSON object per line.

    Results are printed as they arrive, as JSON objects with the task's line number, hits and worker.
    Each task has exactly one result, even if peers fail. The exit code is 6 if any task failed.

    A task has the key kernel, and optionally params, range, cost and hits.
    """
    from zlb.tasks.submit import run_tasks

    source = Path(name_input(file))
    if record is not None and record.is_file() and source.is_file() and record.samefile(source):
        raise click.UsageError("--record would overwrite the task file")
    wanted = list(read_tasks(file))
    if not wanted:
        raise click.UsageError('the input has no tasks: write one per line, such as {"kernel": "sleep"}')
    peer = find_endpoints(peer, tracker)
    began = time.perf_counter()
    done_by: Counter[str] = Counter()
    failed = 0

    def tell(event: Event) -> None:
        nonlocal failed
        write_down(event)
        if isinstance(event, TaskEnded):
            done_by[event.worker] += 1
            failed += bool(event.error)
            click.echo(_as_json(event))
        elif isinstance(event, EndpointSilent):
            click.echo(f"no answer at {event.endpoint} yet; still trying", err=True)
        elif isinstance(event, FalseResult):
            name = humanize.shorten(event.node)
            click.echo(f"{name} returned a false result; its tasks are repeated elsewhere", err=True)
        elif isinstance(event, Notice):
            click.echo(f"warning: {event.text}", err=True)

    with record_run(record, wanted) as write_down:
        with stop_on_signals() as stop:
            left = run_tasks(wanted, peer, tell, stop, state_dir=shared.chosen_state_dir())
        if not quiet:
            took = humanize.seconds(time.perf_counter() - began)
            shares = ": " * bool(done_by) + ", ".join(
                f"{humanize.shorten(name)} {count}" for name, count in done_by.most_common()
            )
            problems = f", {failed} failed" * bool(failed) + f", {left} not done" * bool(left)
            click.echo(f"{humanize.count(done_by.total(), 'task')} in {took}{problems}{shares}", err=True)
    if left:
        ctx.exit(ExitCode.INTERRUPTED)
    ctx.exit(ExitCode.FAILED if failed else ExitCode.SUCCESS)


def _as_json(event: TaskEnded) -> str:
    """Return the line about one result."""
    fields = {
        "event": "task",
        "line": int(event.task.rpartition("/")[2]),
        "hits": [{"n": str(hit.n), "digest": hit.digest.hex()} for hit in event.hits],
        "worker": event.worker,
        "busy_s": event.busy_ns / SECOND,
        "error": event.error,
    }
    return shared.as_json(fields)


def read_tasks(file: IO[bytes]) -> Iterator[Task]:
    """Yield a task for each line that is not blank. Raise `ZlbError` (USAGE) naming the line that is wrong."""
    run = secrets.token_hex(4)
    source = name_input(file)
    chunks = read_chunks(file, TASK_FILE_BYTES_MAX)
    lines = decode_lines(
        chunks, source, lines_max=TASKS_MAX, warn=lambda text: click.echo(f"warning: {text}", err=True)
    )
    for number, line in enumerate(lines, 1):
        if not line:
            continue
        try:
            yield _read_task(f"{run}/{number}", json.loads(line))
        except json.JSONDecodeError as error:
            cause = (
                f"not valid JSON: {error.msg} at character {error.colno}; each task is one object on one line"
            )
            raise InputError(source, cause, number) from None
        except (ValueError, RecursionError) as error:  # errors of JSON, ranges and kernels are of that kind
            raise InputError(source, str(error), number) from None


def _decode_byte_params(kernel: Kernel, params: Mapping[str, object]) -> Mapping[str, object]:
    """JSON has no bytes, so hash kernels take these parameters as strings, written like the options of `zlb submit`."""
    texts = {key: text for key in BYTE_PARAMS if isinstance(text := params.get(key), str)}
    if not texts and "encoding" not in params:
        return params
    from zlb.cli.options.puzzle_types import HexType, parse_json_bytes
    from zlb.kernels.hashes.kernel import HashKernel
    from zlb.search.puzzle_params import normalize_params

    if not isinstance(kernel, HashKernel):
        return params
    decoded = dict(params)
    for key, text in texts.items():
        try:
            decoded[key] = parse_json_bytes(text) if key in ("prefix", "suffix") else HexType().parse(text)
        except ValueError as error:
            raise ValueError(f"{key}: {error}") from None
    return normalize_params(kernel, decoded)


def _read_task(name: str, given: object) -> Task:
    from zlb.kernels import UnknownKernel, load_kernel
    from zlb.tasks.submit import COST_NS, FUNCTION_ADVICE, make_task

    if not isinstance(given, Mapping) or not isinstance(given.get("kernel"), str):
        raise ValueError(f'a task must be an object like {{"kernel": "sleep"}}. {FUNCTION_ADVICE}')
    if unknown := sorted(set(given) - {*KEYS}):
        raise ValueError(f"unknown key {unknown[0]!r}; known: {', '.join(KEYS)}")
    params = given.get("params", {})
    hits = given.get("hits", 1)
    if not isinstance(params, Mapping):
        raise ValueError(f"params must be an object, not {params!r:.40}")
    start, stop = parse_range(str(given.get("range", ":1")))
    cost_ns = COST_NS if "cost" not in given else types.read_duration(str(given["cost"]))
    if cost_ns is None:
        raise ValueError(f"cost must be a duration like 250ms, not {given['cost']!r}")
    try:
        kernel = load_kernel(given["kernel"])
    except UnknownKernel as error:
        raise ValueError(f"{error}. {FUNCTION_ADVICE}") from None
    params = _decode_byte_params(kernel, params)
    return make_task(name, given["kernel"], params, span=(start, stop), hits=hits, cost_ns=cost_ns)


@contextmanager
def record_run(path: Path | None, tasks: Sequence[Task]) -> Iterator[Callable[[Event], None]]:
    """Yield a function that writes an event to the file `path`; without one, it does nothing.

    A task is known by the number at the end of its id. Raise `ZlbError` if the file cannot be written: USAGE at the
    start, FAILED at the end, as results matter more than their record.
    """
    if path is None:
        yield lambda _event: None
        return
    from msgspec.json import encode

    from zlb.sim.scenarios.recorded_run import PeerHeard, TaskDone, TaskGiven

    began = time.monotonic()
    problem = ""
    lines = {task.id: int(task.id.rpartition("/")[2]) for task in tasks}
    try:
        file = path.open("wb")
    except OSError as error:
        raise ZlbError(f"file {path}: {error.strerror}", ExitCode.USAGE) from None

    def write(*records: object) -> None:
        nonlocal problem
        try:
            file.writelines(encode(record) + b"\n" for record in records if not problem)
        except OSError as error:
            problem = f"file {path}: {error.strerror}"

    def write_down(event: Event) -> None:
        at_s = time.monotonic() - began
        match event:
            case LoadHeard(node, load):
                write(
                    PeerHeard(
                        at_s, node, load.slots, load.left_ns / SECOND, load.tasks_ns / SECOND, load.queue
                    )
                )
            case TaskEnded():
                write(TaskDone(at_s, lines[event.task], event.worker, event.busy_ns / SECOND, event.error))

    write(*(TaskGiven(0.0, lines[task.id], task.cost_ns / SECOND) for task in tasks))
    try:
        yield write_down
    finally:
        try:
            file.close()
        except OSError as error:
            problem = problem or f"file {path}: {error.strerror}"
    if problem:
        raise ZlbError(problem, ExitCode.FAILED)
