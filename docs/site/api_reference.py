"""Generates the reference of the Python API from docstrings.

A list item that links a public name to its source is replaced by that object's documentation:

    * [`zlb.Grid`](../../zlb/api/grid.py)                        with all documented members
    * [`zlb.Future`](../../zlb/calls/future.py): `cancel`        with only the members in backticks
"""

import re
from pkgutil import resolve_name

import zlb

ENTRY = re.compile(r"^\* \[`(zlb[\w.]*)\.(\w+)`\]\([^)]+\.py\)(:.*(?:\n  .*)*)?$", re.MULTILINE)
PAGE_PATH = re.compile(r"\bdocs(/[\w/-]+)\.md\b")
MADE_BY_ZLB = (zlb.Future, zlb.Job, zlb.Shared, zlb.ZlbError)
"""Classes whose constructors are not public."""


def expand_entries(text: str) -> str:
    return ENTRY.sub(_make_directive, text)


def _make_directive(entry: re.Match[str]) -> str:
    module, name, selection = entry.groups()
    documented = resolve_name(f"{module}:{name}")
    if not isinstance(documented, type):
        return f"```{{eval-rst}}\n.. autofunction:: {module}.{name}\n```"
    directive = f".. autoclass:: {module}.{name}"
    if issubclass(documented, MADE_BY_ZLB):
        directive += "()"
    members = re.findall(r"`(\w+)`", selection or "")
    if members or selection is None:
        directive += f"\n   :members: {', '.join(members)}"
    return f"```{{eval-rst}}\n{directive}\n```"


def link_docstring(line: str) -> str:
    """Turn the paths of pages, and public names such as `zlb.Job`, into links."""
    for name in zlb.__all__:
        line = line.replace(f"`zlb.{name}`", f":py:obj:`zlb.{name}`")
    return PAGE_PATH.sub(r":doc:`\1`", line)
