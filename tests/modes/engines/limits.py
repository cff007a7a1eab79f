"""Which scenarios can run on an engine. docs/guides/clusters.md has the limits."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.private_packages import INSTALLED

if TYPE_CHECKING:
    from tests.modes.scenario import Scenario


def fits_engine(scenario: Scenario) -> bool:
    work = scenario.work
    if not scenario.mode.engine:
        return not (isinstance(work, Map) and work.sweep)
    if work.has_labels or not _fits_fault(scenario):
        return False
    if scenario.mode.engine == "ray" and scenario.shape.peers > 1:
        return False
    if work.package and (work.package == INSTALLED or scenario.morning.again or scenario.fault.kind):
        return False  # the run ends with the name of the missing package
    if isinstance(work, Commands):
        return work.harmless != "--line-buffer"
    return work.has_project or _fits_without_project(scenario)


def _fits_fault(scenario: Scenario) -> bool:
    kind = scenario.fault.kind
    if kind == "peer cut off":
        return False  # Dask waits for five minutes
    if kind in ("ctrl-c", "kill submitter") and scenario.runs_in_engines_threads:
        return False  # such calls cannot be stopped
    return not scenario.fault.strikes_machine or scenario.shape.peers > 1


def _fits_without_project(scenario: Scenario) -> bool:
    work = scenario.work
    if work.list_grid_arguments():
        return False  # these options are refused
    if work.idiom.startswith(("second grid", "edit, then", "late import", "process name")):
        return False  # they concern the workers of one grid
    needs_modules = work.calls_need_report or (work.feature.module and work.feature.file.endswith(".py"))
    if scenario.mode.peer == "far" and (needs_modules or work.sweep == "variable"):
        return False
    if not scenario.runs_in_engines_threads:
        return True
    return not (work.remarks or work.feature_name == "logging" or work.failure == "timeout")
