"""The program's environment variables. They may hold secrets, so only the user's own machines get them all.

Other peers get those of `Grid(env=...)`, plus `LANG` in a program with volunteers, and `TZ` in any other.
"""

import marshal
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress

from zlb.calls.exchange.host_variables import SEED_VARIABLE, belongs_to_host, describes_machine
from zlb.calls.packing.resources import WORKER_VARIABLES
from zlb.calls.program.common.process_settings import EnvironmentChanges
from zlb.calls.program.common.reports import digest_name
from zlb.wire.call_batches import encode_variables

EnvArgument = Mapping[str, str | os.PathLike[str] | None] | Iterable[str] | str | None
Values = dict[str, str | None]
"""None means that the variable is not set."""

_START_PREFIXES = ("LD_", "DYLD_", "MALLOC_", "PYTHON", "LC_")
_START_NAMES = ("GLIBC_TUNABLES", "LANG", "TZ")
"""The loader, the C library or Python reads these before a worker can set them."""


class NamedVariables:
    """A name without a value follows this process's variable. Raises `TypeError` or `ValueError`."""

    def __init__(
        self, env: EnvArgument = None, has_user_objects: bool = True, has_volunteers: bool = False
    ) -> None:
        if env is not None and not isinstance(env, Iterable):
            raise TypeError(f"env must be a list of names or a dict, not {env!r:.40}")
        self.names = [env] if isinstance(env, str) else list(env or ())
        for name in self.names:
            if not isinstance(name, str):
                raise TypeError(f"the names in env must be strings, not {name!r:.40}")
            if not name or "=" in name or "\0" in name:
                raise ValueError(
                    f'{name!r} is not a variable name: use env=["NAME"] or env={{"NAME": "value"}}'
                )
        self._given: Values = {}
        if self.names and isinstance(env, Mapping):
            self._given = {name: _check_value(name, value) for name, value in env.items()}
        self.has_user_objects = has_user_objects
        """See `WorkKind`."""
        self.has_volunteers = has_volunteers
        """If so, what a module has read from the environment or a file does not travel either."""

    def read(self) -> Values:
        return {name: os.environ.get(name) for name in self.names} | self._given

    def pack_others(self) -> bytes:
        """Return `RunSetup.variables`. The results of volunteers are compared, so then no machine gets any."""
        if self.has_volunteers:
            return b""
        variables = os.environ.copy()
        staying = {*self.names, *WORKER_VARIABLES, *filter(describes_machine, variables)}
        if not self.has_user_objects:  # a command gets it only where that locale is installed
            staying.add("LANG")
        return encode_variables({name: value for name, value in variables.items() if name not in staying})

    @property
    def sets_zone(self) -> bool:
        """Whether the calls themselves get this process's `TZ`, as the remedy for a withheld one promises."""
        return self.has_volunteers and "TZ" in os.environ and self.read().get("TZ") == os.environ["TZ"]

    def list_differing(self) -> list[str]:
        return [name for name, value in self._given.items() if value != os.environ.get(name)]

    def list_withheld(self) -> list[str]:
        """Return the locale and time zone variables of this process that other machines do not get."""
        from zlb.calls.exchange.regional_settings import list_withheld

        variables = {name: value for name, value in (os.environ | self.read()).items() if value is not None}
        return list_withheld(variables, self.names)

    def offer_regional(self) -> dict[str, str]:
        """Return `Settings.regional_variables`, and warn of those that are withheld."""
        from zlb.calls.exchange.regional_settings import REGIONAL_VARIABLES, read_language
        from zlb.workspace.warned import warn_once

        if withheld := self.list_withheld():
            text = f"with volunteers, variables are not sent, so results may differ: pass env={withheld}"
            warn_once(text, text)
        values: Values = {"LANG": read_language(os.environ), **self.read()}
        return {name: value for name, value in values.items() if value and name in REGIONAL_VARIABLES}

    def warn_if_too_late(self, is_remote: bool) -> None:
        """Local workers inherit this process's variables."""
        from zlb.workspace.warned import warn_once  # `Grid()` must not load it

        for name, value in self.read().items():
            if name == "TZ" and (self.sets_zone or (is_remote and not self.has_volunteers)):
                continue
            is_read_at_start = name.startswith(_START_PREFIXES) or name in _START_NAMES
            if is_read_at_start and (is_remote or value != os.environ.get(name)):
                warn_once(
                    f"env {name}",
                    f"{name} is read when a process starts, so env= affects only the programs that calls start. "
                    f"For the calls themselves, set it before you start {'the peers' if is_remote else 'Python'}.",
                )


class ProgramEnvironment:
    """The changes to this process's variables since workers could first inherit them.

    `home_folder` is that of `Settings`, if the run has one.
    """

    def __init__(self, home_folder: str = "") -> None:
        self.home_folder = home_folder
        self._first = dict(os.environ)
        self._latest = self._first
        self._encoded = _read_encoded().copy()
        self._version = 0

    def find_change(self) -> str:
        """Return a variable that has changed since the last time, if any. This runs for each `submit`."""
        if _read_encoded() == self._encoded:
            return ""
        self._encoded = _read_encoded().copy()
        earlier, self._latest = self._latest, os.environ.copy()
        self._version += 1
        return min((name for name, _ in earlier.items() ^ self._latest.items()), default="")

    def list_changes(self, named: NamedVariables) -> EnvironmentChanges:
        names = {name for name, _ in self._first.items() ^ self._latest.items()}.difference(named.names)
        return {name: (self._first.get(name), self._latest.get(name)) for name in sorted(names)}

    def store_changes(self, named: NamedVariables) -> str:
        """Return `Settings.home_changes`. In a message, the values would reach other machines. Raise `OSError`."""
        if not (self.home_folder and self._version):
            return ""
        name = f"changes-{self._version}"
        with suppress(FileExistsError), open(os.path.join(self.home_folder, name), "xb") as file:
            marshal.dump(dict(self.list_changes(named)), file)
        return name

    def list_unsent(self, named: NamedVariables, unused: Iterable[str], address: str) -> frozenset[str]:
        """Return `Settings.unsent_variables`."""
        names = self._latest.keys() - {*named.names, *unused, *WORKER_VARIABLES, SEED_VARIABLE}
        return frozenset(digest_name(address, name) for name in names if not belongs_to_host(name))


def _read_encoded() -> dict[object, object]:
    """Comparing `os.environ` itself would decode every variable, which takes as long as a short call."""
    return getattr(os.environ, "_data", os.environ)  # type: ignore[arg-type]


def _check_value(name: str, value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str | os.PathLike):
        raise TypeError(f"env[{name!r}] must be a string, a path or None, not {type(value).__name__}")
    if "\0" in os.fsdecode(value):
        raise ValueError(f"env[{name!r}] contains a null character")
    return os.fsdecode(value)
