"""The environment variables of `Grid(env=...)`. No others travel to peers, because they may hold secrets.

The exception is `LANG` in a program with volunteers, whose results are compared.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping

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
            if name == "TZ" and self.sets_zone:
                continue
            is_read_at_start = name.startswith(_START_PREFIXES) or name in _START_NAMES
            if is_read_at_start and (is_remote or value != os.environ.get(name)):
                warn_once(
                    f"env {name}",
                    f"{name} is read when a process starts, so env= affects only the programs that calls start. "
                    f"For the calls themselves, set it before you start {'the peers' if is_remote else 'Python'}.",
                )


def _check_value(name: str, value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str | os.PathLike):
        raise TypeError(f"env[{name!r}] must be a string, a path or None, not {type(value).__name__}")
    if "\0" in os.fsdecode(value):
        raise ValueError(f"env[{name!r}] contains a null character")
    return os.fsdecode(value)
