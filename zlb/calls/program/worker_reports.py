"""Compares what the workers of one grid report with what this process has. See `worker/reports.py`."""

from __future__ import annotations

import os
from collections.abc import Callable

from zlb.calls.packing.pickled_calls import report_receivers, warn_once
from zlb.calls.packing.resources import WORKER_VARIABLES
from zlb.calls.program.environment import NamedVariables
from zlb.calls.worker.module_variables import Variable
from zlb.calls.worker.reports import digest_text

VARIABLES_MAX = 1024
"""A volunteer could invent any number."""


class WorkerReports:
    """Reports arrive in any thread that unpacks results."""

    def __init__(self, env: NamedVariables) -> None:
        self.address = os.urandom(6).hex()
        self.environment: dict[str, str] = {}
        """A digest of each variable that calls have read. If workers disagree, it is one that differs from ours."""
        self.agreeing: dict[str, str | None] = {}
        """Those that had our value, with that value. The program may still change it."""
        self.differing: dict[str, Variable] = {}
        """The module variables that calls can reach, and that workers may not share, by their names in warnings."""
        self.on_variable: Callable[[str, str, str], None] = lambda name, digest, where: None
        """Is told the digest of a module's variable in a worker."""
        self.compares_modules = False
        """Local workers import what a fresh import on this machine does, so only others report their variables."""
        self.env = env
        report_receivers[self.address] = self

    def receive(self, digests: dict[str, str], where: str) -> None:
        for name, digest in digests.items():
            if not name.startswith("$"):
                self.on_variable(name, digest, where)
            elif (
                name[1:] not in (*WORKER_VARIABLES, *self.env.names) and len(self.environment) < VARIABLES_MAX
            ):
                self._compare(name[1:], digest, where)

    def _compare(self, name: str, digest: str, where: str) -> None:
        value = os.environ.get(name)
        if digest == digest_text(value):
            self.environment.setdefault(name, digest)
            self.agreeing[name] = value
        else:
            self.environment[name] = digest
            _warn(name, where)

    def check_environment(self) -> None:
        """Warn if the program has changed a variable since its workers have read it."""
        for name, value in list(self.agreeing.items()):
            if os.environ.get(name) != value:
                del self.agreeing[name]
                _warn(name, "")


def _warn(name: str, where: str) -> None:
    warn_once(
        f"${name}",
        f"your code reads the environment variable {name}, which has another value "
        f'{f"on {where}" if where else "in the workers"}. To send yours, pass env=["{name}"] to Grid.',
    )
