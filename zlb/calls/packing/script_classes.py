"""Knows which class of this process a class in a pickle stands for.

The script's classes travel by value, each with a random id from cloudpickle, and come back in results as copies. The
program that has sent a class recognises it by that id. A later program, which collects a detached map, is told the
name that belongs to each id. It uses its own class of that name, and keeps the copy only if it has none.
"""

import os
import sys
from collections.abc import Collection, Mapping
from weakref import WeakValueDictionary

sent: WeakValueDictionary[str, type] = WeakValueDictionary()
"""Classes that other processes have copies of, by their ids."""
copies: WeakValueDictionary[str, type] = WeakValueDictionary()
"""Classes that this process has rebuilt from a result, by their ids."""
_expected: dict[str, str] = {}
"""The names of the classes that earlier programs have sent, as `module:qualname`."""

if hasattr(os, "register_at_fork"):  # a fork's classes are copies
    os.register_at_fork(after_in_child=sent.clear)


def list_sent(local_classes: Collection[type]) -> dict[str, str]:
    """Return the name of each sent class that a later run can find: in its module, or among `local_classes`."""
    names = {}
    for class_id, kind in list(sent.items()):
        name = f"{kind.__module__}:{kind.__qualname__}"
        if _look_up(name) is kind or kind in local_classes:
            names[class_id] = name
    return names


def expect(names: Mapping[str, str]) -> None:
    """Take note of what `list_sent` has returned in an earlier program."""
    _expected.update(names)


def find_own(class_id: str) -> type | None:
    """Return the class of this program that has this id, or that has the name of the one which had it."""
    if class_id in sent:
        return sent[class_id]
    if class_id in _expected:
        return _look_up(_expected[class_id])
    return None


def list_loaded(names: Mapping[str, str]) -> dict[str, type]:
    """Return the classes that stand for `names` in this process, by the dotted names that a checkpoint uses."""
    classes = {}
    for class_id, name in names.items():
        kind = find_own(class_id) or copies.get(class_id)
        if kind is not None:
            classes[name.replace(":", ".")] = kind
    return classes


def _look_up(name: str) -> type | None:
    """Nothing is imported."""
    module, _, qualname = name.partition(":")
    found: object = sys.modules.get(module)
    for part in qualname.split("."):
        found = getattr(found, part, None)
    return found if isinstance(found, type) else None
