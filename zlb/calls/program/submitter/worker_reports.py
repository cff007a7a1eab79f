"""Compares what the workers of one grid report with what this process has. See `common/reports.py`."""

import os
from typing import NamedTuple, Protocol

from zlb.calls.exchange.host_variables import belongs_to_host, is_allocated
from zlb.calls.packing.pickled_calls import report_receivers
from zlb.calls.packing.resources import WORKER_VARIABLES
from zlb.calls.program.common.module_variables import Variable
from zlb.calls.program.common.reports import DEFAULTED_MARK, digest_text, explain_unsent
from zlb.calls.program.common.source_reports import SOURCE_MARK, UNNAMED_MARK, ImportedFile, read_source_entry
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.core.humanize import shorten
from zlb.workspace.warned import warn_once

VARIABLES_MAX = 1024
SOURCES_MAX = 10_000
"""A volunteer could invent any number of either."""


class VariableComparer(Protocol):
    """Compares the digest of a module's variable in a worker with ours."""

    def compare(self, entry: str, digest: str, where: str, /) -> None: ...


class WorkerReports:
    """The reports of one grid's workers. They arrive in any thread that unpacks results."""

    def __init__(self, env: NamedVariables) -> None:
        self.address = os.urandom(6).hex()
        self.environment: set[str] = set()
        """The variables that calls have read."""
        self.withheld: dict[str, str] = {}
        """For each peer, a variable of this process that calls have read there without getting its value."""
        self.differing: dict[str, Variable] = {}
        """The module variables that calls can reach, and that workers may not share, by their names in warnings.
        `Doubts` fills it, and sets `refusal`, when it warns."""
        self._variable_reports: VariableComparer | None = None
        """None until the program has a module of its own, which workers could report on."""
        self.sources: dict[str, ImportedFile] = {}
        """The user's files that workers have imported, by module."""
        self.current_sources: dict[str, ImportedFile] = {}
        """The same since the program has last reloaded a module, after which new code is intended."""
        self.path_effects: list[str] = []
        """What the program's `PathComparison` has warned of."""
        self.refusal = ""
        """Why no further result counts: a worker may lack a setting (`early_settings.py`), or has other code."""
        self.uses_engine = False
        """`program_tracker.py` sets it."""
        self.env = env
        report_receivers[self.address] = self

    def subscribe(self, variable_reports: VariableComparer) -> None:
        """Pass the digests of module variables to this generation of modules, instead of the previous one."""
        self._variable_reports = variable_reports

    def receive(self, digests: dict[str, str], where: str) -> None:
        for name, digest in digests.items():
            if name.startswith(SOURCE_MARK):
                self._note_source(*read_source_entry(name, digest, where))
            elif not name.startswith("$"):
                self._compare_variable(name, digest, where)
            elif (
                name[1:] not in (*WORKER_VARIABLES, *self.env.names) and len(self.environment) < VARIABLES_MAX
            ):
                self._compare(name[1:], digest, where)

    def _compare_variable(self, entry: str, digest: str, where: str) -> None:
        if self._variable_reports is not None:
            self._variable_reports.compare(entry, digest, where)

    def _note_source(self, module: str, file: ImportedFile) -> None:
        """One process imports a module once, but each worker reads a file that was not sent when it first needs it."""
        if len(self.sources) >= SOURCES_MAX:
            return
        self.sources.setdefault(module, file)
        first = self.current_sources.setdefault(module, file)
        is_read_each_time = module.startswith(UNNAMED_MARK)
        if first is file or first.path != file.path or is_read_each_time:
            return
        if first.digest != file.digest or not file.digest:
            self.refusal = (
                f"your module {module} was edited while workers were using it, so calls run different versions: "
                "to prevent that, import it in your program too"
            )

    def _compare(self, name: str, digest: str, where: str) -> None:
        """A local worker has the value that the program had at `submit`, even if that has changed since."""
        self.environment.add(name)
        if not where or self._is_ours(name, digest.removeprefix(DEFAULTED_MARK)):
            return
        if name in os.environ and not belongs_to_host(name):
            self.withheld[where] = name
        if digest.startswith(DEFAULTED_MARK):
            self.refusal = explain_unsent([name])
        elif digest != digest_text(None) or belongs_to_host(name):  # a call that misses any other one fails
            self._warn(name, where)

    def _is_ours(self, name: str, digest: str) -> bool:
        return digest == digest_text(os.environ.get(name))

    def _warn(self, name: str, where: str) -> None:
        advice = f'To send yours, pass env=["{name}"] to Grid.'
        if self.uses_engine and is_allocated(name):
            advice = "The cluster assigns it."
        text = f"your code reads the environment variable {name}, which has another value on {shorten(where)}"
        warn_once(f"${name}", f"{text}. {advice}")


class ExpectedVariable(NamedTuple):
    """The digest that workers should report for a variable."""

    name: str
    digest: str
    digest_with_env: str
    """Equals `digest`, except in a job of format 1."""
    is_sent: bool = False
    """Whether a worker with another value takes ours."""


class Expectations(NamedTuple):
    """What a program had when it detached a map. Only the submitter's machine stores this."""

    address: str
    environment: dict[str, str]
    """A digest of each variable that was set."""
    sent: list[str]
    """The names of the environment variables that workers get from zlb."""
    variables: dict[str, ExpectedVariable]

    @classmethod
    def freeze(cls, reports: WorkerReports, variables: dict[str, ExpectedVariable]) -> Expectations:
        environment = {name: digest_text(value) for name, value in os.environ.items() if name.isascii()}
        return cls(reports.address, environment, [*WORKER_VARIABLES, *reports.env.names], variables)


class LateReports(WorkerReports):
    """The reports in a detached map's results. Whichever process loads them compares them with the expectations."""

    def __init__(self, expected: Expectations) -> None:
        super().__init__(NamedVariables(expected.sent))
        self._expected = expected

    def listen(self) -> None:
        report_receivers[self._expected.address] = self

    def _compare_variable(self, entry: str, digest: str, where: str) -> None:
        variable = self._expected.variables.get(entry)
        if variable and digest not in (variable.digest, variable.digest_with_env):
            if not variable.is_sent:
                self.differing[variable.name] = "", "", ""  # the expectations have only its name
            warn_once(variable.name, explain_variable(variable, where))

    def _is_ours(self, name: str, digest: str) -> bool:
        return not name.isascii() or digest == self.find_submitted(name)

    def find_submitted(self, name: str) -> str:
        """Return the digest of an environment variable, as the program had it."""
        return self._expected.environment.get(name, digest_text(None))


class KeeperReports(WorkerReports):
    """The reports that a detached map's runner gets from volunteers. It compares only `early_settings`."""

    def __init__(self, address: str, early_settings: dict[str, ExpectedVariable]) -> None:
        super().__init__(NamedVariables())
        self._early_settings = early_settings
        report_receivers[address] = self

    def receive(self, digests: dict[str, str], where: str) -> None:
        for entry, digest in digests.items():
            variable = self._early_settings.get(entry)
            if variable and digest != variable.digest:
                self.refusal = explain_lost_setting(variable, where)


def explain_lost_setting(variable: ExpectedVariable, where: str) -> str:
    return (
        f"{_describe_difference(variable, where)}, and your program may have set it before import zlb. With "
        "volunteers, calls get only the changes that zlb has seen: import zlb before your own modules"
    )


def _describe_difference(variable: ExpectedVariable, where: str) -> str:
    return f"{variable.name} has another value {f'on {shorten(where)}' if where else 'in the workers'}"


def explain_variable(variable: ExpectedVariable, where: str) -> str:
    start = _describe_difference(variable, where)
    if variable.is_sent:
        return (
            f"{start}, and calls use yours, from this machine, because its module was imported before zlb. "
            "To use each peer's own value instead, import zlb before your own modules."
        )
    return (
        f"{start}, and calls use that. "
        "To use yours, pass it as an argument, set it in Grid(initializer=...), or name the environment variable "
        "that it comes from in env=. If it is meant to differ, compute it in a function."
    )
