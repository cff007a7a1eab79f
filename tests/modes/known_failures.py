"""Limits of zlb that give a wrong outcome. Their scenarios are still drawn, and the summary counts them."""

import re

from tests.modes.outcomes import TOKEN, Difference, Outcome
from tests.modes.scenario import Scenario

LARGE_PROJECT_BYTES = 127 << 20


def name_known_failure(scenario: Scenario, outcomes: list[Outcome], differences: list[Difference]) -> str:
    """Return the limit that explains these differences; nothing if none does."""
    if not (differences and scenario.work.has_project):
        return ""
    if _overwrites_shared_file(scenario, outcomes, differences):
        return "cp cannot overwrite a file that slots share (docs/reference/project-copy.md#large-projects)"
    if _has_no_new_stamp(scenario) and all(map(_adds_only_tokens, differences)):
        return "a token is listed where no new stamp is possible (docs/reference/outside-paths.md)"
    return ""


def _overwrites_shared_file(
    scenario: Scenario, outcomes: list[Outcome], differences: list[Difference]
) -> bool:
    work = scenario.work
    is_large = work.copy == "portable" and 2 * work.size * work.count > LARGE_PROJECT_BYTES
    if not (is_large and scenario.is_sent_again and work.body_name == "mode"):
        return False
    complaint = re.compile("Permission denied|which calls share")
    return all(complaint.search(outcomes[one.round - 1].said) for one in differences)


def _has_no_new_stamp(scenario: Scenario) -> bool:
    """Whether an earlier job may still claim the stamps."""
    repeats_failed_job = scenario.work.failure and scenario.morning.again == "repeat"
    has_open_job = scenario.mode.is_detached and (
        repeats_failed_job or scenario.fault.kind == "kill submitter"
    )
    return bool(has_open_job)


def _adds_only_tokens(difference: Difference) -> bool:
    if difference.aspect not in ("stdout", "logs"):
        return False
    lines = difference.actual.splitlines(keepends=True)
    return difference.expected == "".join(line for line in lines if TOKEN not in line)
