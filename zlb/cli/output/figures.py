"""Renders figures with matplotlib, which is optional."""

import io
from collections.abc import Callable
from typing import Any

import click

from zlb.drivers.extras import describe_missing

DPI = 120


def render_png(draw: Callable[[Any], None], inches: tuple[float, float]) -> bytes | None:
    """Let `draw` fill an empty figure, and return its PNG. Without matplotlib, say so on stderr and return None."""
    try:
        import matplotlib.figure
    except ImportError:
        click.echo(f"no figure: {describe_missing('bench', 'matplotlib')}", err=True)
        return None
    figure = matplotlib.figure.Figure(figsize=inches, layout="constrained")
    draw(figure)
    picture = io.BytesIO()
    figure.savefig(picture, dpi=DPI, format="png")
    return picture.getvalue()
