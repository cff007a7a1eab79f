"""Where the manual says that zlb differs from a shell or a plain loop.

Each entry is an oracle that follows one rule of the manual. It never sees what zlb has done, so it has to state the
whole outcome that it expects. Entries are combined by inheritance, and therefore call `super()`.

An entry is a decision about the product. Never add or widen one to make a seed pass.
"""

import os
import re
from collections import Counter
from dataclasses import replace
from pathlib import Path

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.messages import ANYTHING
from tests.modes.oracle import Oracle, Result, require
from tests.modes.outcomes import JOB_LOG, Allowed, Outcome, matching, one_of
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


class InputsAreReadAtSubmission(Documented):
    """Items that edit the same input may each get the original, so it has at least one of their edits.

    A resumed run may repeat these items. Other items and files are as in a shell.
    """

    link = "reference/inputs.md#named-files"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return scenario.work.edits_one_copy_twice

    def do_missing_items(self):
        outcome = super().do_missing_items()
        work, disk = self.work, self.lab.disk
        items = work.list_items(disk)
        writers = [index for index, item in enumerate(items) if item == items[0]]
        original = work.list_inputs(disk)[items[0]]
        edits_max = len(writers) * (1 + self.is_second_round)
        versions = [self._edit(original, times) for times in range(1, edits_max + 1)]
        outcome.files[os.path.relpath(self.lab.project / items[0], disk)] = one_of(*versions)
        outcome = replace(outcome, may_say=(*outcome.may_say, re.escape(Path(items[0]).name)))
        if isinstance(work, Map) and not work.is_unread:  # a result begins with the file's length
            lengths = "|".join(str(len(version)) for version in versions)
            lines = [re.escape(line) for line in outcome.stdout.splitlines(keepends=True)]
            for index in writers:
                lines[index] = re.sub(r"(?<=[(\[])\d+", f"({lengths})", lines[index], count=1)
            outcome = replace(outcome, stdout=matching("".join(lines)))
        if self.is_second_round and work.checkpoint:
            most = Counter(map(work.make_key, writers))
            outcome = replace(outcome, starts=Allowed(f"some of {most}", lambda keys: Counter(keys) <= most))
        return outcome

    def _edit(self, text: str, times: int) -> str:
        if isinstance(self.work, Map):
            return text + "0" * times
        if self.work.body_name == "append":
            return text + "more\n" * times
        return text.replace("\n", "0" * times + "\n")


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


class AppendingIsAnnounced(Documented):
    """The results are a shell's, and zlb says in which order it adds the lines."""

    link = "reference/outputs.md#appending"
    may_vary = True

    @staticmethod
    def applies(scenario):
        return scenario.work.declares_files and scenario.work.body.writes == "log"

    def do_missing_items(self):
        outcome = super().do_missing_items()
        if self.work.count == 1 and self.morning.change == "add item":  # a single item's lines have no order
            return replace(outcome, may_say=(*outcome.may_say, r"calls append to all\.log"))
        return require(outcome, r"calls append to all\.log")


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
            # The worker's import has still read its own variable, and may have done more with it.
            outcome = require(outcome, "the environment variable STAGE")  # a resumed checkpoint repeats it
        return require(outcome, r"helper\.(RATE|TABLE|STAGE) .*[Ii]mport zlb")


class UndeclaredFileIsDiscarded(Documented):
    """The file is missing, and a warning names it."""

    link = "guides/overnight.md#files"

    @staticmethod
    def applies(scenario):
        work = scenario.work
        is_elsewhere = work.declares_files or (isinstance(work, Map) and scenario.has_desks)
        return work.body.writes == "undeclared" and is_elsewhere and not scenario.runs_in_engines_threads

    def do_missing_items(self):
        outcome = super().do_missing_items()
        name = "model.bin" if isinstance(self.work, Map) else "sorted"
        if outcome.files.pop(f"project/{name}", None) is None:
            return outcome
        return require(outcome, name)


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
    """Items see neither the terminal's variables nor its `PATH`. A call that reads such a variable causes a warning,
    if it runs in a process of zlb.
    """

    link = "reference/run.md#variables"

    @staticmethod
    def applies(scenario):
        return (scenario.has_desks or scenario.mode.engine) and scenario.work.reads_own_environment

    def do_missing_items(self):
        path = self.terminal.path[-1:] if self.work.package else ()  # the virtual environment follows
        self.terminal = replace(self.terminal, variables={}, path=path)
        outcome = super().do_missing_items()
        is_observed = isinstance(self.work, Map) and not self.scenario.runs_in_engines_threads
        if is_observed and self.work.feature_name != "path" and self.succeeded:
            return require(outcome, "STAGE")
        return outcome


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
        return scenario.morning.edits_code and not scenario.morning.if_changed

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
        return scenario.morning.change == "edit code" and not scenario.morning.if_changed

    def repeat(self):
        return require(self.do_missing_items(), r"checkpoint.*helper|helper.*checkpoint")


class RestartWithoutEffectIsAnnounced(Documented):
    """After an edit that only causes a warning, the stored results are reused, and zlb says so."""

    link = "reference/checkpoints.md#choose-what-happens"

    @staticmethod
    def applies(scenario):
        morning = scenario.morning
        return (morning.change, morning.if_changed) == (
            "edit code",
            "restart",
        ) and not scenario.work.has_project

    def repeat(self):
        return require(self.do_missing_items(), "helper.*A restart has no effect")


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


class FinalizerIsSkipped(Documented):
    """Its file is missing, with a warning."""

    link = "reference/calls.md#state-that-lasts-in-a-worker"

    @staticmethod
    def applies(scenario):
        return isinstance(scenario.work, Map) and scenario.work.idiom == "finalizer"

    def do_missing_items(self):
        outcome = super().do_missing_items()
        del outcome.files["project/flushed"]
        return require(outcome, "Finalize callback")


class ScriptThatMissesAPathRunsAgain(Documented):
    """Each peer that lacks the path may try an item once before it runs on the laptop. The results are a shell's."""

    link = "reference/inputs.md#what-a-command-requires"
    may_vary = True

    @staticmethod
    def applies(scenario):
        work = scenario.work
        if not isinstance(work, Commands) or scenario.has_other_keeper:
            return False
        return scenario.may_miss_path and work.outside_use == "script"

    def do_missing_items(self):
        outcome = super().do_missing_items()
        peers = self.scenario.shape.peers
        if self.scenario.mode.peer == "own":  # passing an item from peer to peer causes no warning
            return _allow_repeats(outcome, peers)
        return require(_allow_repeats(outcome, peers + 1), "--include ")


class CallsShareAnEnginesWorker(Documented):
    """A warning recommends a project. On a worker with another directory, the files that calls write stay there."""

    link = "guides/clusters.md#without-a-project"

    @staticmethod
    def applies(scenario):
        has_threads = scenario.mode.engine == "dask" and scenario.shape.slots > 1
        return scenario.runs_in_engines_threads and (has_threads or scenario.mode.peer == "far")

    def do_missing_items(self):
        outcome = super().do_missing_items()
        if self.scenario.mode.peer == "far":
            outcome.files.pop("project/model.bin", None)
        return require(outcome, "project=True")


class EngineHasItsOwnPackages(Documented):
    """A package that only the laptop has is named, with the remedy."""

    link = "guides/clusters.md#dask-and-ray"

    @staticmethod
    def applies(scenario):
        return scenario.mode.engine and scenario.work.package

    def do_first_round(self):
        named = self.work.package.replace("_", ".") + ".*cluster"
        return Outcome(None, must_say=(named,), may_say=(ANYTHING,), may_raise=True)


def _allow_repeats(outcome: Outcome, times: int) -> Outcome:
    least, most = Counter(outcome.starts), Counter(outcome.starts * times)
    starts = Allowed(f"{outcome.starts} up to {times} times", lambda keys: least <= Counter(keys) <= most)
    return replace(outcome, starts=starts)


DOCUMENTED = Documented.__subclasses__()
