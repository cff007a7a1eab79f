"""What a user does if zlb says that a file or a program is missing: add the printed option, or install the program.

An attached command can run on the user's machine instead, unless its first attempt has used up its input. A detached
one must have failed. For a Python call, and for a link that leads outside, a warning is enough.
"""

import re

from tests.modes.commands import Commands
from tests.modes.oracle import FAILED
from tests.modes.outcomes import Outcome
from tests.modes.scenario import Scenario

PRINTED_INCLUDE = re.compile(r"(?:--include '?|include=\[')([^\s']+)")


def apply_remedy(scenario: Scenario, outcome: Outcome) -> Scenario | None:
    """Return the scenario that must now be right, or None if this outcome is no acceptable way to ask for it."""
    work = scenario.work
    has_failed_elsewhere = scenario.has_other_keeper and outcome.code == FAILED
    asks_for_program = has_failed_elsewhere and "shout" in outcome.said and not outcome.stdout
    if work.lacking == "all peers" and asks_for_program:
        return scenario.change("work", lacking="no peer")
    has_used_up_input = work.shared_use == "convert" and outcome.code == FAILED
    if scenario.may_miss_program and has_used_up_input and "shout: command not found" in outcome.said:
        return scenario.change("work", lacking="no peer")
    may_only_warn = not isinstance(work, Commands) or work.outside == "link"
    printed = PRINTED_INCLUDE.search(outcome.said)
    if work.forgets_include and printed and (may_only_warn or has_failed_elsewhere):
        return scenario.change("work", include="option", printed_include=printed[1])
    return None
