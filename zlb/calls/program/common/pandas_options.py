"""Reads and writes the options of pandas, for `numeric_settings.py`.

`get_option` is too slow for every `submit`, so this looks at the tables of `pandas._config.config`.
"""

from __future__ import annotations

from functools import lru_cache, reduce
from operator import getitem
from types import NoneType
from typing import Any, NamedTuple

_PLAIN = frozenset((NoneType, bool, int, float, str))
"""Other values, such as a formatter, stay in the submitter."""
_BACKEND = "plotting.backend"
"""Setting it imports a package, which the worker may lack."""


class _Defaults(NamedTuple):
    """The options as they are after the import."""

    tree: dict[str, Any]
    """Nested like pandas' own table."""
    values: dict[str, Any]
    """Those that can travel, by their dotted names."""
    paths: dict[str, list[str]]
    """Where each of those is in a tree."""


@lru_cache(1)
def _describe_defaults(config: Any, count: int) -> _Defaults:
    """`count` renews the cache when further options are registered."""
    defaults = _Defaults({}, {}, {})
    for name, option in list(config._registered_options.items()):
        *groups, last = path = name.split(".")
        branch = defaults.tree
        for group in groups:
            branch = branch.setdefault(group, {})
        branch[last] = option.defval
        if name != _BACKEND and name not in config._deprecated_options:
            defaults.values[name] = option.defval
            defaults.paths[name] = path
    return defaults


def _find_defaults(pandas: Any) -> _Defaults:
    config = pandas._config.config
    return _describe_defaults(config, len(config._registered_options))


def list_defaults(pandas: Any) -> dict[str, Any]:
    return _find_defaults(pandas).values


def has_defaults(pandas: Any) -> bool:
    return bool(pandas._config.config._global_config == _find_defaults(pandas).tree)


def read_options(pandas: Any) -> dict[str, Any]:
    tree = pandas._config.config._global_config
    values = {name: reduce(getitem, path, tree) for name, path in _find_defaults(pandas).paths.items()}
    return {name: value for name, value in values.items() if type(value) in _PLAIN}


def write_options(pandas: Any, values: dict[str, Any]) -> None:
    for name, value in values.items():
        pandas.set_option(name, value)
