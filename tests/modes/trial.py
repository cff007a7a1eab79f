"""Plays a scenario, compares it with its references, and shrinks it if they differ."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from tests.modes.attached_user import AttachedUser
from tests.modes.choices import list_changes, list_choices
from tests.modes.detached_user import DetachedUser
from tests.modes.documented import is_documented
from tests.modes.installation import Unavailable
from tests.modes.machines import Lab
from tests.modes.oracle import Oracle
from tests.modes.outcomes import Difference, Outcome, compare
from tests.modes.processes import Stuck
from tests.modes.scenario import Scenario


@dataclass(frozen=True)
class Finding:
    """A scenario with differences that the manual does not explain."""

    scenario: Scenario
    differences: list[Difference]
    script: str

    @property
    def aspect(self) -> str:
        return self.differences[0].aspect


def try_scenario(lab: Lab, scenario: Scenario) -> Finding | None:
    """Raise `Unavailable` if this machine cannot play it.

    The oracle knows neither zlb's warnings nor its documented differences. Where those matter, a detached run is also
    compared with the attached one.
    """
    if scenario.fault.kind == "full disk" and not lab.has_namespaces:
        raise Unavailable("a full disk needs namespaces")
    lab.begin("")
    expected = Oracle(lab, scenario).play()
    try:
        actual = _play(lab, scenario)
        script = lab.make_script()
        differences = list(compare(expected, actual, "the oracle"))
        unexplained = [one for one in differences if not is_documented(scenario, one, between_modes=False)]
        lab.end(is_tidy=True)
        if not unexplained and _needs_twin(scenario, differences):
            twin = _play(lab, scenario.make_twin())
            lab.end(is_tidy=True)
            differences = compare(twin, actual, scenario.mode.twin)
            unexplained = [one for one in differences if not is_documented(scenario, one, between_modes=True)]
    except Stuck as error:
        script = lab.make_script()
        lab.end(is_tidy=False)
        unexplained = [Difference("progress", "an end", str(error))]
    return Finding(scenario, unexplained, script) if unexplained else None


def _play(lab: Lab, scenario: Scenario) -> list[Outcome]:
    lab.begin(scenario.mode.peer)
    user = DetachedUser if scenario.mode.is_detached else AttachedUser
    return user(lab, scenario).play()


def _needs_twin(scenario: Scenario, differences: list[Difference]) -> bool:
    if not scenario.mode.is_detached or scenario.work.mistake:
        return False
    if scenario.mode.by_previous_release and scenario.morning.change == "edit code":
        return (
            False  # that release has recorded less of the code, so a warning may take the place of a refusal
        )
    is_plain = not scenario.fault.kind and not scenario.morning.meanwhile
    may_warn = is_plain and (scenario.morning.change or scenario.work.body.writes in ("common", "undeclared"))
    return bool(may_warn) or any(not is_documented(scenario, one, between_modes=True) for one in differences)


def shrink(lab: Lab, finding: Finding) -> Finding:
    """Simplify one choice after another, as long as the same aspect differs."""
    for part, values in _list_simplifications(finding.scenario):
        simpler = finding.scenario.change(part, **values) if part else replace(finding.scenario, **values)
        if simpler == finding.scenario or not simpler.is_valid():
            continue
        if values.get("count", 0) >= finding.scenario.work.count:
            continue
        found = try_scenario(lab, simpler)
        if found and found.aspect == finding.aspect:
            finding = found
    return finding


def _list_simplifications(scenario: Scenario) -> Iterator[tuple[str, dict]]:
    """Yield changes to a part, or with an empty name to the scenario. Whole parts go first, as that saves most."""
    parts = [(part, _list_resets(getattr(scenario, part))) for part in ("fault", "morning", "work")]
    for part, resets in parts[:2]:
        yield part, resets
    yield "", {"mode_name": "no-grid"}
    if scenario.mode.is_detached:
        yield "", {"mode_name": "detached"}
    for part, resets in parts:
        for name, simplest in reversed(resets.items()):
            yield part, {name: simplest}
    yield "work", {"count": 2}


def _list_resets(part) -> dict:
    changed = list_changes(part)
    return {field.name: field.default for field in list_choices(part) if field.name in changed}
