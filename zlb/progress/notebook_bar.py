"""A progress bar in a Jupyter notebook, for searches and maps. It is plain HTML, so it needs no widgets."""

import sys
from importlib import import_module
from typing import Any

REFRESH_S = 0.5


def is_notebook() -> bool:
    return "ipykernel" in sys.modules and hasattr(sys.modules["IPython"].get_ipython(), "kernel")


class NotebookBar:
    """Appears in the cell that runs at the first `draw`."""

    def __init__(self) -> None:
        self._ipython = import_module("IPython.display")  # it has no types
        self._shown: Any = None

    def draw(self, name: str, fraction: float | None, facts: str) -> None:
        from html import escape

        value = "" if fraction is None else f" value={fraction:.4f}"
        html = self._ipython.HTML(
            f"<div><code>{escape(name)}</code> <progress max=1{value}></progress> {escape(facts)}</div>"
        )
        if self._shown is None:
            self._shown = self._ipython.display(html, display_id=True)
        else:
            self._shown.update(html)
