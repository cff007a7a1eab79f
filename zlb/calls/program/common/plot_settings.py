"""Carries matplotlib's `rcParams` from the submitter to workers, which apply them only once they import matplotlib."""

import pickle
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from zlb.workspace.notices import notices

FILE_BACKENDS = frozenset({"agg", "cairo", "pdf", "pgf", "ps", "svg"})
"""Any other backend needs the submitter's screen or notebook."""

PlotSettings = Mapping[str, bytes]
"""The pickle of each parameter that differs from matplotlib's default. It is empty if the value cannot be pickled."""


class PlotSettingsReader:
    """The submitter's side. It runs at every `submit`, so it pickles only after a change."""

    def __init__(self) -> None:
        self._seen: dict[str, Any] = {}
        self._settings: PlotSettings = {}

    def read(self) -> PlotSettings:
        if (matplotlib := sys.modules.get("matplotlib")) is None:
            return self._settings
        parameters = getattr(matplotlib, "rcParams", None)
        if not isinstance(parameters, dict):
            return self._settings
        # The methods of `dict` do not choose a backend, as those of `RcParams` would.
        if not dict.__eq__(parameters, self._seen):
            self._seen = {name: _copy(value) for name, value in dict.items(parameters)}
            defaults = dict(dict.items(matplotlib.rcParamsDefault))
            changed = {name: value for name, value in self._seen.items() if value != defaults.get(name)}
            changed.pop("interactive", None)
            if str(changed.get("backend")).lower() not in FILE_BACKENDS:
                changed.pop("backend", None)
            self._settings = {name: _dump(value) for name, value in changed.items()}
        return self._settings


def _copy(value: object) -> object:
    return list(value) if type(value) is list else value


def _dump(value: object) -> bytes:
    with suppress(Exception):  # the worker says so, if it uses matplotlib
        return pickle.dumps(value, 5)
    return b""


class PlotSettingsWriter:
    """A worker's side. `WorkerProgram` (`worker/program.py`) drives it in three situations:

    * When settings arrive, it assigns `wanted` and calls `apply`, which does nothing unless matplotlib is imported.
    * When the import of matplotlib ends, it calls `apply` again.
    * It calls `read` before the import of one of the program's own modules, and `restore` after it. The submitter has
      run that module too and may have changed its parameters since, so the submitter's values must win.
    """

    def __init__(self) -> None:
        self.wanted: PlotSettings = {}
        self._applied: PlotSettings = {}

    def read(self) -> dict[str, object] | None:
        """Return this process's values of the parameters that the submitter has set, for `restore`."""
        if not self._applied:
            return None
        return {name: dict.get(sys.modules["matplotlib"].rcParams, name) for name in self._applied}

    def restore(self, values: dict[str, object] | None) -> None:
        if values is None:  # nothing had been applied before the import
            self._applied = {}
            self.apply()
        else:
            dict.update(sys.modules["matplotlib"].rcParams, values)

    def apply(self) -> None:
        """Set only the parameters that have changed, so that those of an initializer last."""
        matplotlib = sys.modules.get("matplotlib")
        if matplotlib is None or not hasattr(matplotlib, "rcParamsDefault"):
            return
        for name in self._applied.keys() | self.wanted.keys():
            try:
                if name not in self.wanted:
                    matplotlib.rcParams[name] = dict.get(matplotlib.rcParamsDefault, name)
                elif self.wanted[name] != self._applied.get(name):
                    matplotlib.rcParams[name] = pickle.loads(self.wanted[name])
            except Exception:  # noqa: BLE001 - another version may lack the parameter
                notices.add(f"calls do not get your rcParams[{name!r}]: set it in Grid(initializer=...)")
        self._applied = self.wanted
