"""The right outcomes, without zlb: bash or a plain Python loop does each item, and a dict is the checkpoint.

Where zlb is meant to differ, a subclass in `documented.py` overrides one of these steps.
"""

from dataclasses import dataclass, replace

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.messages import ANYTHING, split_stderr
from tests.modes.outcomes import JOB_LOG, Outcome, in_any_order
from tests.modes.player import RIVAL_ITEMS, Player

FAILED = 6
"""The exit code of `zlb run` if an item has failed."""
WITHOUT_EXIT_VALUE = -1
"""In the job log, for an item that has timed out, or has failed despite exit code 0."""


@dataclass(frozen=True)
class Result:
    """Of one item."""

    code: int
    stdout: str
    stderr: str = ""


class Oracle(Player):
    """The user who has no zlb, and whom no fault strikes."""

    def __init__(self, lab, scenario) -> None:
        super().__init__(lab, scenario)
        self.succeeded: dict[int, Result] = {}
        """The items that need not run again, by their index."""
        self.remarks = ""
        """What the calls of the latest loop have printed on stderr."""

    def do_first_round(self) -> Outcome:
        if self.work.mistake:
            return Outcome(None, must_say=("mistyped",), may_say=(ANYTHING,))
        if self.morning.beside.endswith("job"):
            self.write_files({"neighbour.out": "neighbour\n"})
        if self.morning.beside == "rival":
            self.write_files({f"{item}.rival": f"{item}\n" for item in RIVAL_ITEMS})
            self.record_rival(0, "".join(f"{item}\n" for item in RIVAL_ITEMS))
        if self.morning.beside == "draft":
            draft = replace(self.work, edition="draft", visits=False)
            for index in range(draft.count):
                self.lab.run_plainly(
                    ["bash", "-c", draft.make_shell_line(self.lab.disk, index)], self.terminal
                )
        return self.do_missing_items()

    def repeat(self) -> Outcome:
        change = self.morning.change
        if not self.work.checkpoint or (self.morning.edits_code and self.morning.if_changed != "reuse"):
            self.succeeded.clear()
        elif change in ("edit input", "remove output") and self.work.declares_files:
            items = self.work.list_items(self.lab.disk)
            for index, item in enumerate(items):
                if item == items[0]:
                    self.succeeded.pop(index, None)
        return self.do_missing_items()

    def retry(self) -> Outcome:
        return self.do_missing_items()

    def do_missing_items(self) -> Outcome:
        if isinstance(self.work, Commands):
            outcome = self.report_commands(self._run_commands())
        else:
            outcome = self._run_loop()
        if self.work.checkpoint and not self.work.halt and not self.morning.change:
            outcome = replace(outcome, rows=self.work.count)
        may_lose_prefetched = isinstance(self.work, Map) and self.scenario.fault.strikes_machine
        if may_lose_prefetched or not self.scenario.is_serial:
            for name in outcome.files.keys() & {"project/all.log", f"project/{JOB_LOG}"}:
                outcome.files[name] = in_any_order(outcome.files[name])
        return replace(outcome, may_say=self._list_reasons_to_speak())

    def _list_reasons_to_speak(self) -> tuple[str, ...]:
        is_disturbed = self.scenario.fault.kind or self.morning.meanwhile
        is_changed = self.is_second_round and self.morning.change not in ("", "add item")
        if is_disturbed or is_changed or self.work.failure:
            return (ANYTHING,)
        reasons = self.work.list_due_messages(self.lab.disk)
        if self.work.has_duplicates and (self.work.has_project or self.work.body.writes == "own"):
            reasons += ("several items have written the same lines",)
        if self.scenario.may_miss_path:
            reasons += ("--include |include=",)
        if self.scenario.may_miss_path and self.work.outside == "variable":  # only an include moves it
            reasons += ("variable HOME, which has another value",)
        if self.work.shared_use and self.scenario.mode.has_standby:
            reasons += ("both machines may write",)
        if self.work.shared_use and self.work.size > 1 << 20:
            reasons += ("the item's files are larger than those that it has removed",)
        if self.work.own_path == "hidden":
            reasons += (r"\.settings differs from yours",)
        if self.scenario.mode.engine and self.scenario.mode.peer == "far" and isinstance(self.work, Commands):
            # An engine's workers cannot be asked beforehand whether they share the directory.
            reasons += ("further commands run on this machine",) * self.work.needs_directory
        if self.scenario.may_miss_program:
            reasons += (r"\bshout\b",)
        return reasons

    # Commands

    def _run_commands(self) -> dict[int, Result]:
        results = {}
        for index in range(self.work.count):
            results[index] = self.succeeded.get(index) or self.run_item(index)
            if results[index].code == 0:
                self.succeeded[index] = results[index]
            if self._has_reached("success", results) or self._has_reached("fail", results):
                break
        return results

    def _has_reached(self, condition: str, results: dict[int, Result]) -> bool:
        """Whether `--halt` has this condition, and it is met."""
        _, has_condition, limit = self.work.halt.partition(f",{condition}=")
        count = sum(bool(result.code) == (condition == "fail") for result in results.values())
        return bool(has_condition) and count >= int(limit)

    def report_commands(self, results: dict[int, Result]) -> Outcome:
        if self.work.job_log:
            lines = [f"{index + 1} {result.code}\n" for index, result in results.items()]
            self.write_files({JOB_LOG: "Seq Exitval\n" + "".join(lines)})
        has_failed = any(result.code for result in results.values()) and not self._has_reached(
            "success", results
        )
        return self.observe(
            FAILED if has_failed else 0,
            "".join(result.stdout for result in results.values()),
            stderr="".join(result.stderr for result in results.values()),
            logged="".join(result.stdout for result in results.values() if result.code == 0),
        )

    def run_item(self, index: int) -> Result:
        result = self.run_attempt(index)
        if result.code and self.work.retries:
            result = self.run_attempt(index)
        if result.code and self.work.failure == "timeout":
            result = replace(result, code=WITHOUT_EXIT_VALUE)
        if self.work.tag:
            tag = self.work.make_tag(self.lab.disk, index)
            result = Result(result.code, _tag(tag, result.stdout), _tag(tag, result.stderr))
        return result

    def run_attempt(self, index: int) -> Result:
        words = ["bash", "-c", self.work.make_shell_line(self.lab.disk, index)]
        ended = self.lab.run_plainly(words, self.terminal)
        return Result(ended.returncode, ended.stdout, ended.stderr)

    # Maps

    def _run_loop(self) -> Outcome:
        self.write_script(self.work.make_plain_script())
        items = self.work.list_items(self.lab.disk)
        missing = [index for index in range(len(items)) if index not in self.succeeded]
        ended = self.lab.run_plainly(
            ["python", "program.py", *(items[index] for index in missing)], self.terminal
        )
        assert ended.returncode == 0, ended.stderr
        results = dict(self.succeeded)
        for index, line in zip(missing, ended.stdout.splitlines(keepends=True), strict=True):
            results[index] = Result(int(line.startswith("failed:")), line)
        self.succeeded = {index: result for index, result in results.items() if result.code == 0}
        self.remarks, _ = split_stderr(ended.stderr)
        outcome = self.observe(0, "", stderr=in_any_order(self.remarks))
        if not self.work.is_unread:
            return replace(outcome, stdout="".join(results[index].stdout for index in range(len(items))))
        if len(self.succeeded) < len(items):
            return replace(require(outcome, "rejected|Timeout"), may_raise=True)
        return outcome


def require(outcome: Outcome, warning: str) -> Outcome:
    return replace(outcome, must_say=(*outcome.must_say, warning))


def _tag(tag: str, output: str) -> str:
    return "".join(f"{tag}\t{line}" for line in output.splitlines(keepends=True))
