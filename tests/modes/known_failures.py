"""Limits of zlb that give a wrong outcome. Their scenarios are still drawn, and the summary counts them."""

import re

from tests.modes.outcomes import Difference, Outcome
from tests.modes.scenario import Scenario

LARGE_PROJECT_BYTES = 127 << 20


def name_known_failure(scenario: Scenario, outcomes: list[Outcome], differences: list[Difference]) -> str:
    """Return the limit that explains these differences; nothing if none does."""
    if not differences:
        return ""
    if _refuses_own_edit(scenario, outcomes, differences):
        return "a detached job's edit in place counts as the user's (docs/reference/checkpoints.md)"
    if scenario.work.has_project and _overwrites_shared_file(scenario, outcomes, differences):
        return (
            "cp cannot overwrite a file that slots share (docs/reference/file-limitations.md#large-projects)"
        )
    return ""


def _refuses_own_edit(scenario: Scenario, outcomes: list[Outcome], differences: list[Difference]) -> bool:
    work = scenario.work
    if not scenario.mode.is_detached or work.declares_files or work.body.writes != "input":
        return False
    refused = (outcomes[one.round - 1] for one in differences)
    return all("before a change to the file" in outcome.said and not outcome.starts for outcome in refused)


def _overwrites_shared_file(
    scenario: Scenario, outcomes: list[Outcome], differences: list[Difference]
) -> bool:
    work = scenario.work
    is_large = work.copy == "portable" and 2 * work.size * work.count > LARGE_PROJECT_BYTES
    if not (is_large and scenario.is_sent_again and work.body_name == "mode"):
        return False
    complaint = re.compile("Permission denied|which calls share")
    return all(complaint.search(outcomes[one.round - 1].said) for one in differences)
