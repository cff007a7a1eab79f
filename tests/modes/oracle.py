"""The right outcomes, without zlb: bash or a plain Python loop does each item, and a dict is the checkpoint."""

from dataclasses import replace

from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.outcomes import JOB_LOG, Outcome
from tests.modes.player import Player

FAILED = 6
"""The exit code of `zlb run` if an item has failed."""


class Oracle(Player):
    """The user who has no zlb, and whom no fault strikes."""

    def do_first_round(self) -> Outcome:
        self._succeeded: dict[int, str] = {}
        """The output of each item that need not run again, by its index."""
        if self.work.mistake:
            return Outcome(None, must_say="mistyped")
        if self.morning.beside.endswith("job"):
            self.write_files({"neighbour.out": "neighbour\n"})
        if self.morning.beside == "draft":
            draft = replace(self.work, edition="draft", visits=False)
            for index in range(draft.count):
                self.lab.run(["bash", "-c", draft.make_shell_line(self.lab.disk, index)], self.terminal)
        return self._do_missing_items()

    def repeat(self) -> Outcome:
        change = self.morning.change
        if not self.work.checkpoint or change == "edit code":
            self._succeeded.clear()
        elif change in ("edit input", "remove output") and self.work.declares_files:
            items = self.work.list_items(self.lab.disk)
            for index, item in enumerate(items):
                if item == items[0]:
                    self._succeeded.pop(index, None)
        elif self.morning.hides_edit and 0 in self._succeeded and self.work.style != "no command":
            return replace(self._do_missing_items(), must_say="has changed")
        return self._do_missing_items()

    def retry(self) -> Outcome:
        return self._do_missing_items()

    def _do_missing_items(self) -> Outcome:
        outcome = self._run_commands() if isinstance(self.work, Commands) else self._run_loop()
        if self.work.checkpoint and not self.work.halt and not self.morning.change:
            return replace(outcome, rows=self.work.count)
        return outcome

    def _run_commands(self) -> Outcome:
        outputs = []
        log = "Seq Exitval\n"
        counts = {"success": 0, "fail": 0}
        for index in range(self.work.count):
            if index in self._succeeded:
                output, code = self._succeeded[index], 0
            else:
                output, code = self._run_command(index)
            outputs.append(output)
            log += f"{index + 1} {code}\n"
            counts["success" if index in self._succeeded else "fail"] += 1
            if any(self.work.halt.endswith(f",{kind}={count}") for kind, count in counts.items()):
                if "success" in self.work.halt:
                    counts["fail"] = 0
                break
        # Stored results are printed even if the run has halted before their turn.
        for later in sorted(self._succeeded.keys() - range(len(outputs))):
            outputs.append(self._succeeded[later])
            log += f"{later + 1} 0\n"
        if self.work.job_log:
            self.write_files({JOB_LOG: log})
        logged = "".join(output for _, output in sorted(self._succeeded.items()))
        return self.observe(FAILED if counts["fail"] else 0, "".join(outputs), logged=logged)

    def _run_command(self, index: int) -> tuple[str, int]:
        words = ["bash", "-c", self.work.make_shell_line(self.lab.disk, index)]
        process = self.lab.run(words, self.terminal)
        if process.code and self.work.retries:
            process = self.lab.run(words, self.terminal)
        output = process.stdout
        if self.work.tag:
            item = self.work.list_items(self.lab.disk)[index]
            output = "".join(f"{item}\t{line}" for line in output.splitlines(keepends=True))
        if process.code == 0:
            self._succeeded[index] = output
        return output, process.code

    def _run_loop(self) -> Outcome:
        assert isinstance(self.work, Map)
        self.write_files({"program.py": self.work.make_plain_script()})
        items = self.work.list_items(self.lab.disk)
        missing = [index for index in range(len(items)) if index not in self._succeeded]
        process = self.lab.run(["python", "program.py", *(items[index] for index in missing)], self.terminal)
        assert process.code == 0, process.stderr
        lines = self._succeeded | dict(zip(missing, process.stdout.splitlines(keepends=True), strict=True))
        self._succeeded = {index: line for index, line in lines.items() if not line.startswith("failed:")}
        if self.work.is_unread:
            return self.observe(0, "", must_say="rejected" if len(self._succeeded) < len(items) else "")
        return self.observe(0, "".join(lines[index] for index in range(len(items))))
