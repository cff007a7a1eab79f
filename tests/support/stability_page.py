"""Reads the tables of docs/reference/stability.md, the only list of what is public."""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/reference/stability.md"


def read_rows(heading):
    """Return the two cells of each row of the section's table."""
    section = PAGE.read_text(encoding="utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]
    _, *rows = re.findall(r"^\| (.+) \| (.+) \|$", section, re.MULTILINE)
    return rows


def find_names(cell):
    return re.findall(r"`([^`]+)`", cell)


def read_python_names():
    """Return the public names of each module."""
    return {
        module: find_names(names) for modules, names in read_rows("Python") for module in find_names(modules)
    }


def read_interface(name):
    return set(find_names(dict(read_rows("Other interfaces"))[name]))
