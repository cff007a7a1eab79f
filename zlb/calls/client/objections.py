"""Finds the reasons, known only in the submitter, for which the result of a call does not count.

A worker reports the paths outside the project that a call has used, and only the user's machine can tell whether they
differ there. Attached calls and collected jobs both ask here before they deliver any file.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from zlb.calls.exchange.command_errors import fail_success
from zlb.calls.exchange.results import REPORT_MARK
from zlb.calls.packing.inert_pickles import peek_results
from zlb.calls.packing.pickled_calls import report_receivers
from zlb.core import humanize
from zlb.core.grid_errors import JobFailed
from zlb.store.blobs import Blob
from zlb.workspace.outputs.written_files import has_outputs
from zlb.workspace.warned import warn_on_stderr

if TYPE_CHECKING:
    from zlb.workspace.project.path_comparison import PathComparison

_BEFORE_FACT = " fact="


def list_notices(results: bytes | Blob) -> list[tuple[str, str]]:
    """Return those of successful calls, whose results may have files. No value is loaded."""
    return peek_results(results, has_failed=False).notices


def find_objection(notices: Sequence[tuple[str, str]], where: str, submitted_wall_ns: int = 0) -> str:
    """Return why calls with these notices have a wrong result. See `PathComparison.find_objection`."""
    comparison, facts = _read_facts(notices)
    return comparison.find_objection(facts, where, submitted_wall_ns) if comparison else ""


def has_lasting_effects(notices: Sequence[tuple[str, str]], results: bytes | Blob) -> bool:
    """Return whether the calls have changed the user's files outside the project, which they must not do twice."""
    comparison, facts = _read_facts(notices)
    if comparison and comparison.has_written_here(facts):
        return True
    if not has_outputs(results):
        return False
    from zlb.workspace.outputs.container import read_container

    _, outputs = read_container(Blob(results) if isinstance(results, bytes) else results)
    return any(row.moved_in for row, _ in outputs)


def announce_repetition(objection: str) -> None:
    """Once for each remedy."""
    _, _, remedy = objection.rpartition(": ")
    warn_on_stderr(f"at home: {remedy}", f"some calls run again on this machine, because {objection}")


def _read_facts(notices: Sequence[tuple[str, str]]) -> tuple[PathComparison | None, list[str]]:
    """Return the receiver of the encoded `PathFact`s among the notices, and these."""
    address = ""
    facts = []
    for _, text in notices:
        if text.startswith(f"{REPORT_MARK} ") and _BEFORE_FACT in text:
            address = text.split(" ")[1]
            facts.append(text.rpartition(_BEFORE_FACT)[2])
    return report_receivers.get(address), facts


def make_error(objection: str, subject: str, command_result: Any = None) -> Exception:
    """Return the error of the call `subject`. That of a command keeps the output in its `command_result`."""
    objection = humanize.escape_controls(objection)
    if isinstance(command_result, tuple | list):
        return fail_success(objection, command_result)
    return JobFailed(f"{subject} has returned, but {objection}", objection)
