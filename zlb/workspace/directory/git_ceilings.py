"""Keeps Git in an item from finding a repository above the item's private directory.

Git searches the parents of the working directory. If the store lies in a repository, such as a home directory with
dotfiles, `git reset --hard` would act on that one, and `git apply` would skip its patch and exit with 0.
"""

import os

CEILINGS_VARIABLE = "GIT_CEILING_DIRECTORIES"

_ceilings: list[str] = []
"""Those of this worker. Usually there are none, and its environment stays as it is."""


def stop_search_below(directory: str) -> None:
    """Hide a repository in `directory` or above it from Git that runs further down."""
    ceiling = folder = os.path.realpath(directory)
    while not os.path.lexists(os.path.join(folder, ".git")):
        if os.path.dirname(folder) == folder:
            return
        folder = os.path.dirname(folder)
    _ceilings.append(ceiling)


def add_ceilings(value: str) -> str:
    """Return the user's value of the variable with this worker's ceilings.

    Those come first, because an empty entry changes how Git reads the later ones.
    """
    entries = value.split(os.pathsep) if value else []
    missing = [ceiling for ceiling in _ceilings if ceiling not in entries]
    return os.pathsep.join([*missing, *entries])


def apply_ceilings() -> None:
    """Set the variable for this worker and its children."""
    if _ceilings:
        os.environ[CEILINGS_VARIABLE] = add_ceilings(os.environ.get(CEILINGS_VARIABLE, ""))
