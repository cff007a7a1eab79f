"""Compares the origins of tasks. An origin is a module and a name, such as `spam.model.predict`."""

from collections.abc import Iterable
from itertools import combinations


def is_same_origin(one: str, other: str) -> bool:
    """Return whether both may be one function. An empty origin is unknown.

    A module has fewer packages in its name where it is run as a script, or imported from its own directory.
    """
    shorter, longer = sorted((one, other), key=len)
    return not shorter or f".{longer}".endswith(f".{shorter}")


def find_namesakes(origins: Iterable[str]) -> tuple[str, str] | None:
    """Return two of these that are different functions, if there are any."""
    pairs = combinations(sorted(set(origins)), 2)
    return next((pair for pair in pairs if not is_same_origin(*pair)), None)
