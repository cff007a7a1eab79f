"""Which scenarios can run on an engine. docs/guides/clusters.md has the limits."""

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
    return not (isinstance(work, Commands) and work.harmless == "--line-buffer")


def _fits_fault(scenario: Scenario) -> bool:
    kind = scenario.fault.kind
    if kind == "peer cut off":
        return False  # Dask waits for five minutes
    return not scenario.fault.strikes_machine or scenario.shape.peers > 1
