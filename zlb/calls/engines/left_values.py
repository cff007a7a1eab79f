"""Names the values that calls leave behind when they move from an engine's worker to separate processes.

A worker knows which variables have changed since their import. But `Client.run` may have set some before zlb could
record that import, and a site's own module has other values from the start. So the submitter compares the records too.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import ModuleType

from zlb.calls.program.common.import_records import TOO_LARGE, import_records
from zlb.calls.program.common.module_digests import Summary, list_variables
from zlb.calls.program.common.module_variables import Variable
from zlb.calls.program.common.outlines import outline_variable

WorkerValues = dict[Variable, bytes | None]
"""The digest of each variable as it was recorded, or None if it has changed since."""


def describe_values(modules: Iterable[str]) -> WorkerValues:
    """In a worker."""
    values: WorkerValues = {}
    for module in modules:
        record = import_records.find(module)
        if record is None:
            continue
        for variable, value in list_variables(module):
            if type(value) is ModuleType:  # a separate process imports it too
                continue
            if variable not in record or outline_variable(variable) != import_records.outlines.get(variable):
                values[variable] = None
            elif not record[variable].line:  # else it is a function, which an edit is meant to change
                values[variable] = _digest(record[variable])
    return values


def select_left(values: WorkerValues) -> list[Variable]:
    """In the submitter: return the variables that a new import would not give the worker's values."""
    left = []
    for variable, digest in values.items():
        record = import_records.find(variable[0])
        if digest is None:
            left.append(variable)
        elif record is not None:  # else only calls import its module
            is_equal = variable in record and _digest(record[variable]) == digest
            if not is_equal:
                left.append(variable)
    return left


def _digest(summary: Summary) -> bytes:
    """That of a very large value cannot be compared between processes."""
    return b"" if summary.kind == TOO_LARGE else summary.digest
