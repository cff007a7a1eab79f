"""Where the manual says that zlb differs from a shell or a plain loop.

An entry is a decision about the product. Never add one to make a seed pass.
"""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.outcomes import Difference
from tests.modes.scenario import Scenario


@dataclass(frozen=True)
class Documented:
    link: str
    """Below `docs/`."""
    explains: Callable[[Scenario, Difference], bool]
    also_between_modes: bool = False
    """Otherwise a detached run must still equal the attached one."""


def interrupted_item_runs_again(scenario: Scenario, difference: Difference) -> bool:
    is_interrupted = scenario.fault.kind not in ("", "kill collector", "full disk")
    if not (is_interrupted or scenario.morning.meanwhile == "cancel"):
        return False
    return (
        difference.aspect == "starts"
        and difference.round == 1
        and {*difference.actual} == {*difference.expected}
    )


def failed_command_keeps_your_file(scenario: Scenario, difference: Difference) -> bool:
    work = scenario.work
    is_failed_writer = isinstance(work, Commands) and work.failure == "bad input" and work.body.outputs
    return bool(is_failed_writer and work.declares_files and difference.aspect == "file")


def detached_job_returns_the_last_attempt(scenario: Scenario, difference: Difference) -> bool:
    is_warned = "the files of an item's last attempt" in difference.said
    return is_warned and scenario.work.body.writes == "log" and difference.name.endswith("all.log")


def inputs_are_read_at_submission(scenario: Scenario, difference: Difference) -> bool:
    work = scenario.work
    edits_twice = work.has_duplicates and work.body.writes == "input" and work.declares_files
    return edits_twice and difference.aspect in ("file", "stdout")


def input_of_several_writers_is_warned_about(scenario: Scenario, difference: Difference) -> bool:
    is_warned = "several calls have changed" in difference.said + difference.reference_said
    return is_warned and scenario.work.has_duplicates and difference.aspect != "exit code"


def undeclared_files_are_discarded_with_a_warning(scenario: Scenario, difference: Difference) -> bool:
    if scenario.work.body.writes != "undeclared" or difference.aspect != "file":
        return False
    return difference.actual is None and os.path.basename(difference.name) in difference.said


def empty_directory_is_announced(scenario: Scenario, difference: Difference) -> bool:
    work = scenario.work
    if not (scenario.mode.peer and work.body_name == "computed name" and not work.files):
        return False
    return difference.aspect == "stdout" and "--workdir" in difference.said


def another_machine_has_its_own_environment(scenario: Scenario, difference: Difference) -> bool:
    work, peer = scenario.work, scenario.mode.peer
    if peer not in ("far", "shared") or difference.aspect != "stdout":
        return False
    if isinstance(work, Map):
        is_warned = work.feature_name.startswith("environment") and "STAGE" in difference.said
        return is_warned or work.feature_name == "path"
    return work.setting in ("unnamed", "path") and not work.needs_directory


def worker_imports_the_modules_that_it_needs(scenario: Scenario, difference: Difference) -> bool:
    work = scenario.work
    if not (isinstance(work, Map) and work.calls_need_report):
        return False
    if difference.aspect == "file" and difference.name.endswith("effect.lst"):
        return scenario.mode.peer != "far"
    return False


def checkpoint_refuses_or_warns_after_an_edit(scenario: Scenario, difference: Difference) -> bool:
    if scenario.morning.change != "edit code" or difference.round == 1:
        return False
    if isinstance(scenario.work, Commands):  # its progress line may name the helper too
        return bool(re.search(r"the file \S*helper", difference.said))
    return "helper" in difference.said or "if_changed" in difference.said


def call_gets_copies_of_what_it_names(scenario: Scenario, difference: Difference) -> bool:
    work = scenario.work
    if not (isinstance(work, Map) and work.feature.warning):
        return False
    return difference.aspect == "stdout" and work.feature.warning in difference.said


def finalizer_is_skipped_with_a_warning(scenario: Scenario, difference: Difference) -> bool:
    return difference.name.endswith("flushed") and "Finalize callback" in difference.said


DOCUMENTED = [
    Documented("reference/calls.md#state-that-lasts-in-a-worker", finalizer_is_skipped_with_a_warning),
    Documented("guides/python.md#what-a-call-sees", call_gets_copies_of_what_it_names),
    Documented("guides/python.md#when-something-fails", interrupted_item_runs_again, also_between_modes=True),
    Documented("reference/call-files.md#outputs", failed_command_keeps_your_file),
    Documented(
        "reference/call-files.md#outputs", detached_job_returns_the_last_attempt, also_between_modes=True
    ),
    Documented("reference/call-files.md#inputs", inputs_are_read_at_submission),
    Documented(
        "reference/call-files.md#outputs", input_of_several_writers_is_warned_about, also_between_modes=True
    ),
    Documented("guides/overnight.md#files", undeclared_files_are_discarded_with_a_warning),
    Documented("reference/run.md#where-a-command-runs", empty_directory_is_announced),
    Documented("reference/run.md#variables", another_machine_has_its_own_environment),
    Documented("reference/calls.md#your-own-modules", worker_imports_the_modules_that_it_needs),
    Documented("guides/overnight.md#checkpoints", checkpoint_refuses_or_warns_after_an_edit),
]


def is_documented(scenario: Scenario, difference: Difference, between_modes: bool) -> bool:
    entries = [entry for entry in DOCUMENTED if entry.also_between_modes or not between_modes]
    return any(entry.explains(scenario, difference) for entry in entries)
