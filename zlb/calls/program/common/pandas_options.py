"""Reads and writes the options of pandas, for `numeric_settings.py`.

`get_option` is too slow for every `submit`, so this looks at the tables of `pandas._config.config`.
"""

from functools import lru_cache, reduce
from operator import getitem
from types import NoneType
from typing import Any

Tree = dict[str, Any]
"""Nested by the parts of the options' dotted names, like pandas' own table."""

_PLAIN = frozenset((NoneType, bool, int, float, str))
"""Other values, such as a formatter, stay in the submitter."""
_BACKEND = "plotting.backend"
"""Setting it imports a package, which the worker may lack."""


class _Options:
    """The options that are registered in `config`. Any thread may read them."""

    def __init__(self, config: Any) -> None:
        self._tree: Tree = config._global_config
        self._default_tree: Tree = {}
        self.defaults: dict[str, Any] = {}
        """Of the options that can travel, by their names."""
        for name, option in list(config._registered_options.items()):
            *groups, last = name.split(".")
            branch = self._default_tree
            for group in groups:
                branch = branch.setdefault(group, {})
            branch[last] = option.defval
            if name != _BACKEND and name not in config._deprecated_options:
                self.defaults[name] = option.defval
        self._latest: tuple[Tree, dict[str, Any]] = {}, {}
        """A copy of the table, and what `read` has made of it."""

    def has_defaults(self) -> bool:
        return self._tree == self._default_tree

    def read(self) -> dict[str, Any]:
        tree, values = self._latest
        if tree != self._tree:
            tree = _copy_tree(self._tree)
            found = {name: reduce(getitem, name.split("."), tree) for name in self.defaults}
            values = {name: value for name, value in found.items() if type(value) in _PLAIN}
            self._latest = tree, values
        return values


def _copy_tree(tree: Tree) -> Tree:
    return {key: _copy_tree(value) if type(value) is dict else value for key, value in tree.items()}


@lru_cache(1)
def _describe(config: Any, count: int) -> _Options:
    """`count` renews the cache when further options are registered."""
    return _Options(config)


def find_options(pandas: Any) -> _Options:
    config = pandas._config.config
    return _describe(config, len(config._registered_options))


def write_options(pandas: Any, values: dict[str, Any]) -> None:
    for name, value in values.items():
        pandas.set_option(name, value)
