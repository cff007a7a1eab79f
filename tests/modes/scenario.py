"""A scenario is some work, a mode, a morning and a fault. A seed determines all four."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from random import Random

from tests.modes.choices import choice, draw_changes, flag, list_changes
from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.modes import MODES, Mode

KINDS = {"commands": Commands, "map": Map}
CANDIDATES = 8


@dataclass(frozen=True)
class Morning:
    """What the user does after starting the work."""

    again: str = choice("", "repeat", "repeat", "repeat", "retry", "retry", "collect", rate=0.75)
    """A second round: the same line once more, `zlb retry`, or collecting the same job."""
    change: str = choice("", "edit input", "remove output", "add item", "edit code", "edit code", rate=0.55)
    """Before `repeat`."""
    meanwhile: str = choice("", "collect early", "pause", "cancel", "run attached", rate=0.3)
    """Between submitting and collecting. `cancel` is followed by `zlb retry`."""
    beside: str = choice("", "collected job", "uncollected job", "draft", "draft", "search", rate=0.35)
    """An older job. A `draft` writes the same files, and is collected just before the real job."""
    from_elsewhere: bool = flag(0.5)
    """Whether the job commands are typed in a terminal with another directory and environment."""
    calls_job: str = choice("by id", "by nothing", "by nothing", "by checkpoint", rate=0.5)
    hides_edit: bool = choice(False, True, rate=0.7, is_addition=True)
    """Whether `edit input` keeps the file's size and time, as a copy with `cp -p` may."""


@dataclass(frozen=True)
class Fault:
    """What goes wrong in the first round. The user then does the obvious thing, such as repeating a command."""

    kind: str = choice(
        "",
        *("kill submitter", "kill runner", "kill keeper", "kill collector", "kill collector"),
        *("full disk", "keeper off", "keeper off", "restored keeper", "restored keeper", "kill keeper"),
        "reboot",
        rate=0.6,
    )
    write: int = choice(1, *range(2, 13), *range(2, 30), rate=0.97)
    """The victim of a kill dies just before this write, if it makes so many."""


@dataclass(frozen=True)
class Scenario:
    mode_name: str
    work: Commands | Map
    morning: Morning = field(default_factory=Morning)
    fault: Fault = field(default_factory=Fault)

    @property
    def mode(self) -> Mode:
        return MODES[self.mode_name]

    def change(self, part: str, **values) -> "Scenario":
        return replace(self, **{part: replace(getattr(self, part), **values)})

    def make_twin(self) -> "Scenario":
        """Return the attached, undisturbed scenario that must have the same outcomes."""
        morning = Morning(self.morning.again, self.morning.change, hides_edit=self.morning.hides_edit)
        if self.morning.beside in ("draft", "collected job", "uncollected job"):
            morning = replace(morning, beside=self.morning.beside)
        twin = Scenario(self.mode.twin, self.work, morning)
        if morning.again == "retry":
            twin = twin.change("work", checkpoint=True).change("morning", again="repeat")
        return twin

    def to_json(self) -> str:
        (kind,) = [name for name, kind in KINDS.items() if isinstance(self.work, kind)]
        parts = {"mode": self.mode_name, kind: list_changes(self.work)}
        for part in ("morning", "fault"):
            if changes := list_changes(getattr(self, part)):
                parts[part] = changes
        return json.dumps(parts)

    @classmethod
    def from_json(cls, text: str) -> "Scenario":
        parts = json.loads(text)
        (work,) = [kind(**parts[name]) for name, kind in KINDS.items() if name in parts]
        return cls(parts["mode"], work, Morning(**parts.get("morning", {})), Fault(**parts.get("fault", {})))

    def is_valid(self) -> bool:
        """Whether it can be played, and the manual promises one outcome for it."""
        return self.work.is_valid() and self._fits_mode() and self._fits_morning() and self._fits_fault()

    def _fits_mode(self) -> bool:
        work, morning, mode = self.work, self.morning, self.mode
        if isinstance(work, Map):
            if work.waits_first and not mode.is_detached:
                return False
            if work.pool_method and mode.is_detached:
                return False
            if (work.pool_method or work.has_key or work.idiom) and mode.by_previous_release:
                return False
            if work.idiom == "late import" and (not mode.peer or work.checkpoint or self.fault.kind):
                return False  # it needs a copy of the module, and its call must be able to undo the edit
            if work.idiom == "edit between workers" and self != Scenario("no-grid", work):
                return False  # every other mode has a copy of the module
            if work.idiom.startswith(("second grid", "edit, then")) and (mode.is_detached or self.fault.kind):
                return False  # the script that collects would do the earlier work again
            has_effects_here = work.effect or work.feature_name == "logging" or work.is_unread
            if has_effects_here and (mode.is_detached or mode.by_previous_release):
                return False  # the oracle has one program, which is there while the calls run
        elif mode.is_detached and work.harmless == "--line-buffer":
            return False  # nobody is there to read the lines
        elif mode.by_previous_release and not work.suits_previous_release():
            return False
        elif mode.peer == "far" and mode.is_detached and work.needs_directory:
            return False  # that keeper cannot run it
        restarts = morning.again == "retry" or morning.meanwhile == "cancel"
        if mode.by_previous_release and restarts and morning.from_elsewhere:
            return False  # that release has not stored the environment
        if mode.is_detached:
            return True
        is_plain = replace(morning, again="", change="", hides_edit=False) == Morning()
        is_attached_morning = is_plain and morning.again in ("", "repeat")
        return is_attached_morning and not work.mistake

    def _fits_morning(self) -> bool:
        work, morning = self.work, self.morning
        if work.mistake and (morning != Morning() or self.fault.kind):
            return False
        if morning.change and morning.again != "repeat":
            return False
        if morning.hides_edit and (morning.change != "edit input" or self.mode.by_previous_release):
            return False
        if "success" in work.halt and morning.again == "retry":
            return False  # a job that has halted on success is complete
        has_own_outputs = work.body.writes == "own" and not work.has_duplicates
        requirements = {
            "retry": work.failure,
            "edit input": work.body.reads_item and work.failure != "bad input",
            "remove output": has_own_outputs and not (work.failure and work.failing_index == 0),
            "edit code": work.has_editable_code and work.checkpoint,
            "collect early": work.visits and not work.halt,
            "pause": work.visits and not work.halt,
            "cancel": work.visits and not work.halt and self._survives_cancel(),
            "run attached": work.checkpoint
            and not (work.failure or work.halt)
            and morning.calls_job == "by id",
            "draft": has_own_outputs
            and work.body_name in ("sort", "tee", "mode", "join")
            and not work.failure,
            "search": not self.mode.peer,
            "by checkpoint": work.checkpoint,
        }
        steps = morning.again, morning.change, morning.meanwhile, morning.beside, morning.calls_job
        return all(requirements.get(step, True) for step in steps)

    def _survives_cancel(self) -> bool:
        """`zlb retry` repeats failed items too, and those whose results were still on their way."""
        work = self.work
        if not work.body.may_repeat and (work.failure == "bad input" or not work.declares_files):
            return False
        return isinstance(work, Map) or work.slots in ("-j1", "-P1")

    def _fits_fault(self) -> bool:
        work, mode, kind = self.work, self.mode, self.fault.kind
        if self.fault.write != 1 and not kind.startswith("kill"):
            return False
        if not kind:
            return True
        if self.morning.meanwhile or work.halt or mode.by_previous_release:
            return False
        if isinstance(work, Map) and (work.effect or work.feature_name == "logging"):
            return False
        may_run_twice = work.body.may_repeat or work.declares_files
        has_other_keeper = mode.is_detached and mode.peer in ("far", "shared")
        requirements = {
            "kill submitter": work.body.may_repeat and not self.morning.beside,
            "kill runner": mode.is_detached and may_run_twice and work.visits,
            "kill keeper": mode.is_detached and mode.peer and may_run_twice and work.visits,
            "reboot": mode.is_detached
            and not has_other_keeper
            and may_run_twice
            and work.visits
            and not self.morning.beside,
            "kill collector": mode.is_detached,
            "full disk": mode.is_detached and work.declares_files and work.body.outputs,
            "keeper off": has_other_keeper and may_run_twice and work.visits,
            "restored keeper": has_other_keeper and work.declares_files and work.visits,
        }
        return bool(requirements[kind])


def draw_scenario(seed: int, modes: list[str], kinds: list[str], without: Sequence[str] = ()) -> Scenario:
    """Leave out each choice whose JSON contains a text of `without`.

    Most mornings and faults need a certain kind of work. So several pieces of work are drawn, and the first that allows
    the most of them is taken.
    """
    rng = Random(seed)

    def draw(part: str, kind: type) -> list[tuple[str, dict]]:
        changes = draw_changes(kind, rng)
        return [(part, one) for one in changes if not any(text in json.dumps(one) for text in without)]

    weights = [3 if name in ("detached", "far-keeper") else 1 for name in modes]
    (mode,) = rng.choices(modes, weights)
    kind = KINDS[rng.choice(kinds)]
    events = draw("morning", Morning) + draw("fault", Fault)
    rng.shuffle(events)
    candidates = [_apply(Scenario(mode, kind()), draw("work", kind) + events) for _ in range(CANDIDATES)]
    return max(candidates, key=_rate)


def _rate(scenario: Scenario) -> tuple:
    """A mistake ends a scenario before its morning, so it would never win by its events."""
    events = len(list_changes(scenario.morning).keys() - {"hides_edit"}) + bool(scenario.fault.kind)
    return scenario.is_valid(), bool(scenario.work.mistake), events


def _apply(scenario: Scenario, changes: list[tuple[str, dict]]) -> Scenario:
    """Make each change that leaves the scenario valid."""
    for part, change in changes * 3:  # a change may need a later one
        changed = scenario.change(part, **change)
        if changed.is_valid():
            scenario = changed
    return scenario
