"""The tasks of `bin/compare tasks`, and the program that calls them: `python -m task_work PLAN`.

Each call notes its start and its end in the file `$TASK_NOTES`, which all machines share. Beside that, it
writes a file of its own, half at its start and half at its end.
"""

import asyncio
import hashlib
import inspect
import json
import os
import socket
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import zlb

BATCH = 4
SLOW_S, SECOND_COPY_S = 66.0, 14.0
"""A call of the first duration seems stuck. A second copy of it would take the second duration, and so end later."""


def note(what, key):
    with open(os.environ["TASK_NOTES"], "a") as notes:
        notes.write(f"{what} {key} {socket.gethostname()} {time.monotonic()}\n")


def find_file(key):
    return Path(os.environ["TASK_NOTES"] + "-files", key)


@contextmanager
def writing(key, seconds):
    """Yield how long to wait. A later copy writes both halves at its end, or the first copy could complete its file."""
    note("start", key)
    path = find_file(key)
    is_later_copy = path.exists()
    with path.open("w") as file:
        file.write("first\n")
        if not is_later_copy:
            file.flush()
        yield SECOND_COPY_S if is_later_copy and seconds == SLOW_S else seconds
        file.write("second\n")
    note("end", key)


def check_file(key):
    if find_file(key).read_text() != "first\nsecond\n":
        note("spoilt", key)


def compute(key, value, raises):
    """The part of a task that the oracle runs too."""
    if raises:
        raise LookupError(f"no {key}")
    return [key, value]


@zlb.task
def work(key, seconds, value, raises):
    with writing(key, seconds) as wait_s:
        time.sleep(wait_s)
    return compute(key, value, raises)


@zlb.task
def ping():
    pass


@zlb.task
async def work_async(key, seconds, value, raises):
    with writing(key, seconds) as wait_s:
        await asyncio.sleep(wait_s)
    return compute(key, value, raises)


def work_in_batch(keys, seconds, values, raises):
    note("batch", len(keys))
    with ExitStack() as files:
        time.sleep(max(files.enter_context(writing(*call)) for call in zip(keys, seconds, strict=True)))
    results = []
    for call in zip(keys, values, raises, strict=True):
        try:
            results.append(compute(*call))
        except LookupError as error:
            results.append(error)
    return results


if "batch" in inspect.signature(zlb.task).parameters:  # older peers import this module too
    work_in_batch = zlb.task(batch=BATCH)(work_in_batch)


def make_value(kind, number):
    if kind == "plain":
        return {"number": 3**number, "text": "é\n" * number, "list": [None, 0.1, b"\0"]}
    if kind == "tuples":
        return (number, {(1, 2): frozenset([3])}, 2j)
    import numpy as np

    largest = 32 if kind == "large arrays" else 4
    size = (largest << 20) if number == 0 else 8 * 1000 * number
    return np.random.default_rng(number).random(size // 8).reshape(2, -1).T


def describe(result):
    key, value = result
    if hasattr(value, "dtype"):
        value = value.dtype.str, value.shape, hashlib.sha256(value.tobytes()).hexdigest()
    return repr([key, value])


def wait_for(future):
    if future.cancelled():
        return "cancelled"
    try:
        return describe(future.result())
    except zlb.JobFailed as error:
        return str(error).partition(" raised ")[2] or repr(error)
    except (zlb.WorkerLost, TimeoutError, zlb.Refused) as error:
        return type(error).__name__


def check_result(future):
    if not future.cancelled() and future.exception() is None:
        key, _ = future.result()
        check_file(key)


def main(plan):
    calls = [(key, seconds, make_value(*value), raises) for key, seconds, value, raises in plan["calls"]]
    with zlb.Grid(*plan["trackers"]) as grid:
        view = grid.options(**plan["options"])
        if plan["is_map"]:
            results = view.map(plan["task"], *zip(*calls, strict=True))
            outcomes = {}
            for call, result in zip(calls, results, strict=True):
                check_file(call[0])
                outcomes[call[0]] = describe(result)
            return outcomes
        futures = {}
        if "queue_timeout" in plan["options"]:  # the time to connect would count
            grid.options(balance=True).submit("ping").result()
        for call in calls:
            futures[call[0]] = view.submit(plan["task"], *call)
            note("submitted", call[0])
            futures[call[0]].add_done_callback(check_result)
            time.sleep(plan["pause_s"])
        if plan["cancelled"]:
            next(iter(futures.values())).exception()
        for key in plan["cancelled"]:
            if futures[key].cancel():
                note("cancel", key)
        return {key: wait_for(future) for key, future in futures.items()}


if __name__ == "__main__":
    print(json.dumps(main(json.loads(sys.argv[1]))))
elif "TASK_NOTES" in os.environ:
    note("import", "-")
