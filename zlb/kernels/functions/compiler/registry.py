"""The translations of built-in functions and methods. Each is registered where it is defined, or in a table.

A translation is either a function of a `library.py`, or an intrinsic: a function that takes the `Flow` and the
arguments' values, and emits instructions. Both have a signature that accepts no more than the original's.
"""

from collections.abc import Callable
from types import FunctionType
from typing import Any

from zlb.kernels.functions.references import is_installed_original
from zlb.kernels.functions.standard_modules import find_openssl_hash, find_original

Translation = Callable[..., Any]

FUNCTIONS: dict[int, Translation] = {}
"""By the original's id, as hashing the user's callable would run the user's code."""
_originals: list[object] = []
"""They keep their ids in use, also if the user replaces one in its module."""
METHODS: dict[tuple[type, str], Translation] = {}
"""By the class and the name. The owner is the first argument."""
_installed: dict[str, Translation] = {}
"""By the full name of a function in a package, which only the user's program imports."""
_names: list[str] = []
"""Of the originals from outside zlb."""


def translates[Defined: Translation](*originals: object) -> Callable[[Defined], Defined]:
    """Give a function from outside zlb by its name, such as "math.floor", as the program may have replaced it."""

    def register(translation: Defined) -> Defined:
        for given in originals:
            original = given
            if isinstance(given, str):
                _names.append(given)
                original = find_original(given) or find_openssl_hash(given)
            if original is not None:
                _originals.append(original)
                FUNCTIONS[id(original)] = translation
        return translation

    return register


def translates_installed[Defined: Translation](*names: str) -> Callable[[Defined], Defined]:
    def register(translation: Defined) -> Defined:
        _installed.update(dict.fromkeys(names, translation))
        return translation

    return register


def find_installed(function: object) -> Translation | None:
    if type(function) is not FunctionType:
        return None
    translation = _installed.get(f"{function.__globals__.get('__name__')}.{function.__code__.co_qualname}")
    return translation if translation and is_installed_original(function) else None


def list_replaced() -> list[str]:
    """Return the names of the functions with a translation that the program has replaced."""
    return [name for name in _names if find_original(name) is None]


def translates_method[Defined: Translation](name: str, *kinds: type) -> Callable[[Defined], Defined]:
    def register(translation: Defined) -> Defined:
        METHODS.update(((kind, name), translation) for kind in kinds)
        return translation

    return register
