"""Where the manual says that zlb differs from a shell or a plain loop.

Each entry is an oracle that follows one rule of the manual. It never sees what zlb has done, so it has to state the
whole outcome that it expects. Entries are combined by inheritance, and therefore call `super()`.

An entry is a decision about the product. Never add or widen one to make a seed pass.
"""

import os
import re
from collections import Counter
from dataclasses import replace

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.messages import ANYTHING
from tests.modes.oracle import WITHOUT_EXIT_VALUE, Oracle, Result, require
from tests.modes.outcomes import JOB_LOG, Allowed, Outcome, in_any_order, matching, one_of
from tests.modes.scenario import Scenario


class Documented(Oracle):
    """The base of all entries."""

    link = ""
    """Below `docs/`."""
    may_vary = False
    """Whether it may apply to one run and not to the next. Otherwise modes and releases must agree on it."""

    @staticmethod
    def applies(scenario: Scenario) -> bool:
        raise NotImplementedError


class InterruptedItemRunsAgain(Documented):
    """In the first round each item starts up to three times as often."""

    link = "guides/python.md#when-something-fails"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return scenario.interrupts_items

    def do_first_round(self):
        return _allow_repeats(super().do_first_round(), 3)


class FailedCommandKeepsYourFile(Documented):
    """A file that a failed command overwrites stays, unless a failure has left it. The new one is `NAME.failed`."""

    link = "reference/outputs.md#failed-items"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        is_failed_writer = isinstance(work, Commands) and work.failure == "bad input" and work.body.outputs
        return is_failed_writer and work.declares_files and work.body.writes != "log"

    def run_attempt(self, index):
        path = self.lab.project / self.work.find_output(self.lab.disk, index)
        if self.work.body.writes == "own":  # it is new, or from an earlier failure
            return super().run_attempt(index)
        yours = path.read_bytes()
        result = super().run_attempt(index)
        if result.code and path.read_bytes() != yours:
            path.rename(f"{path}.failed")
            path.write_bytes(yours)
        return result


class FailedCommandDeletesNothing(Documented):
    """The file stays."""

    link = "reference/outputs.md#failed-items"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        deletes = isinstance(work, Commands) and work.has_project and work.entry_change == "delete"
        return deletes and work.failure == "bad input"

    def run_attempt(self, index):
        result = super().run_attempt(index)
        if result.code:
            self.write_files({f"own/{self.work.make_key(index)}.d/file": "text\n"})
        return result


class EditsOfOneInputConflict(Documented):
    """Items that edit the same input each get the original. The first edit arrives, and the other items fail.

    A later round repeats those, and may fail again.
    """

    link = "reference/outputs.md#conflicts"
    may_vary = True

    @staticmethod
    def applies(scenario):
        work = scenario.work
        return isinstance(work, Commands) and work.edits_one_copy_twice and work.body_name == "edit"

    def do_missing_items(self):
        super().do_missing_items()
        if self.is_second_round:
            return Outcome(None, may_say=(ANYTHING,), may_raise=True)
        item = self.work.list_items(self.lab.disk)[0]
        original = self.work.list_inputs(self.lab.disk)[item]
        edited = original.replace("\n", "0\n")
        files = {os.path.relpath(self.lab.project / item, self.lab.disk): edited}
        return _expect_failure("another item has also changed", files)


class CallsDoNotSeeEachOthersLines(Documented):
    """Calls that extend the same input may each read the original. The file gets all their additions, as in a loop."""

    link = "reference/inputs.md#named-files"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.work.edits_one_copy_twice

    def do_missing_items(self):
        outcome = super().do_missing_items()
        if self.work.is_unread:
            return outcome
        items = self.work.list_items(self.lab.disk)
        writers = [index for index, item in enumerate(items) if item == items[0]]
        size = len(self.work.list_inputs(self.lab.disk)[items[0]])
        edits_max = len(writers) * (1 + self.is_second_round)
        lengths = "|".join(str(size + edits) for edits in range(1, edits_max + 1))
        lines = [re.escape(line) for line in outcome.stdout.splitlines(keepends=True)]
        for index in writers:  # a result begins with the file's length
            lines[index] = re.sub(r"(?<=[(\[])\d+", f"({lengths})", lines[index], count=1)
        return replace(outcome, stdout=matching("".join(lines)))


class ReplacedOutputIsAnnounced(Documented):
    """The results are a shell's, and a warning names a file that items have replaced without having seen it."""

    link = "reference/outputs.md#existing-files"
    may_vary = True

    @staticmethod
    def applies(scenario):
        work = scenario.work
        return work.declares_files and (work.body.writes == "common" or scenario.morning.beside == "draft")

    def do_missing_items(self):
        return require(super().do_missing_items(), r"\blast\b|outputs replace files")


class UncollectedFilesAreAnnounced(Documented):
    """The results are a shell's, with a warning that another job has files for the directory."""

    link = "reference/outputs.md#detached-jobs"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return scenario.mode.is_detached and scenario.morning.beside in ("uncollected job", "draft", "rival")

    def do_first_round(self):
        return require(super().do_first_round(), "still has files for this directory")


class ChangeBeforeImportIsAnnounced(Documented):
    """Calls get the program's value of a module's variable that was changed before `import zlb`, with a warning."""

    link = "reference/calls.md#your-own-modules"
    may_vary = True

    @staticmethod
    def applies(scenario):
        work = scenario.work
        features = "variable", "container", "large table", "environment at import"
        return isinstance(work, Map) and work.imports_zlb_last and work.feature_name in features

    def do_missing_items(self):
        outcome = super().do_missing_items()
        if self.work.feature_name == "environment at import" and self.scenario.has_desks:
            return outcome  # see `CallThatMissesAVariableFails`
        return require(outcome, r"helper\.(RATE|TABLE|STAGE) .*[Ii]mport zlb")


class CommandWithUndeclaredFileFails(Documented):
    """Its output is printed, the file is missing, and the error names it."""

    link = "reference/outputs.md#declared-outputs"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        return isinstance(work, Commands) and work.body.writes == "undeclared" and work.declares_files

    def run_attempt(self, index):
        result = super().run_attempt(index)
        path = self.lab.project / "sorted"
        if not path.exists():
            return result
        path.unlink()
        return replace(result, code=result.code or WITHOUT_EXIT_VALUE)

    def do_missing_items(self):
        return replace(require(super().do_missing_items(), r"\bsorted\b"), may_say=(ANYTHING,))


class CallWithUndeclaredFileFails(Documented):
    """On another machine, it raises an error that names the file."""

    link = "guides/overnight.md#files"

    @staticmethod
    def applies(scenario):
        return (
            isinstance(scenario.work, Map)
            and scenario.work.body.writes == "undeclared"
            and scenario.has_desks
        )

    def do_missing_items(self):
        outcome = super().do_missing_items()
        if "project/model.bin" not in outcome.files:  # no call has got that far
            return outcome
        return _expect_failure(r"model\.bin, would be discarded", {"project/model.bin": None})


class CallThatMissesAPathRunsAgain(Documented):
    """A peer may try each call once before it runs on the laptop. The results are a loop's."""

    link = "reference/inputs.md#python-calls-and-outside-paths"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.may_miss_path and not scenario.mode.is_detached

    def do_missing_items(self):
        outcome = super().do_missing_items()
        log = outcome.files.get("project/all.log")
        if isinstance(log, str):  # the laptop has slots of its own
            outcome.files["project/all.log"] = in_any_order(log)
        once = Counter(self.remarks.splitlines())
        stderr = Allowed(
            f"{once} up to twice", lambda text: once <= Counter(text.splitlines()) <= once + once
        )
        was_objected_to = "run again on this machine.*include="
        was_quarantined = "that succeed elsewhere.*FileNotFoundError"  # calls that raise, three in a row
        outcome = replace(_allow_repeats(outcome, 2), stderr=stderr)
        return require(outcome, f"{was_objected_to}|{was_quarantined}")


class EmptyDirectoryIsAnnounced(Documented):
    """A command that names no path runs in an empty directory, and zlb names `--workdir`."""

    link = "reference/run.md#where-a-command-runs"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        return scenario.mode.peer and work.body_name == "computed name" and not work.needs_directory

    def do_missing_items(self):
        self.terminal.directory = self.lab.control / "empty"
        self.lab.make_folders(self.terminal.directory)
        return require(super().do_missing_items(), "--workdir")


class AnotherMachineHasItsOwnEnvironment(Documented):
    """The programs that items start there do not see the terminal's `PATH`, nor on an engine its other variables."""

    link = "reference/run.md#variables"

    @staticmethod
    def applies(scenario):
        is_away = scenario.has_desks or scenario.mode.engine
        return is_away and scenario.work.reads_own_environment and not _misses_variable(scenario)

    def do_missing_items(self):
        path = self.terminal.path[-1:] if self.work.package else ()  # the virtual environment follows
        variables = {} if self.scenario.mode.engine else self.terminal.variables  # all desks are the owner's
        self.terminal = replace(self.terminal, variables=variables, path=path)
        return super().do_missing_items()


class CallThatMissesAVariableFails(Documented):
    """On an engine, a call that reads one of the program's variables raises an error that names `env`."""

    link = "reference/calls.md#environment-variables"

    @staticmethod
    def applies(scenario):
        return _misses_variable(scenario)

    def do_missing_items(self):
        return _expect_failure(r"env=\['STAGE'\]", {})


class WorkerImportsTheModulesThatItNeeds(Documented):
    """What a module does at its import happens again, once for each worker that sees the directory."""

    link = "reference/calls.md#your-own-modules"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.work.calls_need_report

    def do_missing_items(self):
        outcome = super().do_missing_items()
        name = "project/effect.lst"
        workers = self.scenario.shape.peers * self.scenario.shape.slots + (self.work.failure == "timeout")
        if self.scenario.mode.peer == "far":
            pass
        elif self.work.effect == "truncates":
            outcome.files[name] = one_of(outcome.files[name], "")
        else:
            again = f"started\n(imported\n){{0,{workers}}}"
            outcome.files[name] = matching(outcome.files[name].replace("started\n", again))
        return replace(outcome, may_say=(*outcome.may_say, r"effect\.lst"))


class CheckpointRefusesAfterAnEdit(Documented):
    """Nothing runs, is printed or is written, and the error names the option that decides."""

    link = "reference/checkpoints.md#changes-and-their-effects"

    @staticmethod
    def applies(scenario):
        morning = scenario.morning
        is_changed_by_items = scenario.work.checkpoint and scenario.work.edits_one_copy_twice
        has_changed = morning.edits_code or is_changed_by_items or _edits_named_input(scenario)
        return has_changed and not morning.if_changed

    def repeat(self):
        is_map = isinstance(self.work, Map)
        self.succeeded = dict.fromkeys(range(self.work.count), Result(0, ""))
        files = self.do_missing_items().files  # with what the program itself writes
        if (job_log := f"project/{JOB_LOG}") in files:
            files[job_log] = self.outcomes[0].files[job_log]
        code = 1 if is_map else 2
        return Outcome(code, files=files, must_say=("if.changed",), may_say=(ANYTHING,), may_raise=is_map)


class CheckpointWarnsAfterAnEditToAnotherFile(Documented):
    """The stored results are reused, and a warning names the file."""

    link = "reference/checkpoints.md#changes-and-their-effects"

    @staticmethod
    def applies(scenario):
        is_refused = isinstance(scenario.work, Commands) and scenario.work.has_project
        return scenario.morning.change == "edit code" and not (scenario.morning.if_changed or is_refused)

    def repeat(self):
        return require(self.do_missing_items(), r"checkpoint.*helper|helper.*checkpoint")


class CallGetsCopiesOfWhatItNames(Documented):
    """The results differ as the idiom's `instead` says, with its warning."""

    link = "guides/python.md#what-a-call-sees"

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.work.feature.warning

    def do_missing_items(self):
        outcome = super().do_missing_items()
        feature = self.work.feature
        stdout = re.sub(*feature.instead, outcome.stdout)
        return require(replace(outcome, stdout=stdout), re.escape(feature.warning))


class FinalizerRunsAfterAllDeliveries(Documented):
    """On another machine, its file is missing, with a warning."""

    link = "reference/calls.md#state-that-lasts-in-a-worker"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        return isinstance(work, Map) and work.idiom == "finalizer" and scenario.mode.peer == "far"

    def do_missing_items(self):
        outcome = super().do_missing_items()
        outcome.files.pop("project/flushed", None)
        return require(outcome, "Finalize callback")


class CallFailsIfItsCopyWouldDiffer(Documented):
    """A call raises the idiom's error."""

    link = "reference/calls.md#values-that-cannot-be-copied"

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.work.feature.error

    def do_missing_items(self):
        return _expect_failure(re.escape(self.work.feature.error), {})


class EngineHasItsOwnPackages(Documented):
    """A package that only the laptop has is named, with the remedy."""

    link = "guides/clusters.md#dask-and-ray"

    @staticmethod
    def applies(scenario):
        return scenario.mode.engine and scenario.work.package

    def do_first_round(self):
        named = self.work.package.replace("_", ".") + ".*cluster"
        return Outcome(None, must_say=(named,), may_say=(ANYTHING,), may_raise=True)


def _misses_variable(scenario: Scenario) -> bool:
    work = scenario.work
    return (
        bool(scenario.mode.engine) and isinstance(work, Map) and work.feature_name.startswith("environment")
    )


def _edits_named_input(scenario: Scenario) -> bool:
    work = scenario.work
    is_named = (
        work.checkpoint
        and (not work.declares_files or (work.forgets_include and work.has_outside_items))
        and not (isinstance(work, Commands) and work.style == "no command")
    )
    return scenario.morning.change == "edit input" and is_named


def _expect_failure(error: str, files: dict[str, str | None]) -> Outcome:
    return Outcome(None, files=files, error=error, may_say=(ANYTHING,), may_raise=True)


def _allow_repeats(outcome: Outcome, times: int) -> Outcome:
    least, most = Counter(outcome.starts), Counter(outcome.starts * times)
    starts = Allowed(f"{outcome.starts} up to {times} times", lambda keys: least <= Counter(keys) <= most)
    return replace(outcome, starts=starts)


DOCUMENTED = Documented.__subclasses__()
