"""A short-lived process that imports the program's modules and says what their variables are then.

That is what a worker on the submitter's machine would have. See `program/baseline.py`.
"""

from __future__ import annotations

import importlib
import marshal
import os
import pickle
import sys
from types import ModuleType

from zlb.calls.worker.imports import ProgramFinder
from zlb.calls.worker.module_digests import (
    ImportRecorder,
    ModuleSummary,
    Summary,
    find_homes,
    summarize_module,
)

UNSETTLED = Summary(b"")
"""Equals no other summary."""
is_running: list[bool] = []
"""Not empty in such a process."""


def _keep_common(first: Summary, last: Summary | None) -> Summary:
    """What a later import has changed, such as a registry, depends on which modules a worker happens to import."""
    if last == first:
        return first
    if last is None or last.kind != first.kind:
        return UNSETTLED
    if first.fields is None or last.fields is None:
        return Summary(b"", first.kind)
    return Summary(
        b"", first.kind, {key: _keep_common(part, last.fields.get(key)) for key, part in first.fields.items()}
    )


def main(path: str) -> None:
    """Replace the request in the file by a summary, or an error text, for each module that it wants."""
    is_running.append(True)
    with open(path, "rb") as file:
        sys.path[:], sys.argv[:], wanted, sources = marshal.load(file)
    sys.modules["__main__"] = ModuleType("__main__")
    finder, recorder = ProgramFinder(os.devnull), ImportRecorder()
    first: dict[str, ModuleSummary] = {}
    finder.imported = sources
    finder.on_imported = lambda name: first.update({name: recorder.record(name)})
    sys.meta_path.insert(0, finder)
    answer: dict[str, ModuleSummary | str] = {}
    for name in wanted:
        try:
            importlib.import_module(name)
        except BaseException as error:  # noqa: BLE001 - a module may also exit
            answer[name] = f"{type(error).__name__}: {error}"
    imported = [
        name for name in list(sys.modules) if (name in sources or name in wanted) and name not in answer
    ]
    homes = find_homes(imported)
    for name in set(wanted).intersection(imported):
        if name in first and name == imported[-1]:  # no other import has followed
            answer[name] = first[name]
            continue
        last = summarize_module(name, homes)
        answer[name] = {key: _keep_common(part, last.get(key)) for key, part in first.get(name, last).items()}
    with open(path, "wb") as output:
        pickle.dump(answer, output)
