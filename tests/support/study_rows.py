"""Reads the committed results of the simulator's studies."""

import csv
from contextlib import suppress
from pathlib import Path

DATA = Path(__file__).parents[2] / "docs/internals/studies"


def parse_cell(text: str) -> object:
    for number in (int, float):
        with suppress(ValueError):
            return number(text)
    return {"": None, "True": True, "False": False}.get(text, text)


def read_rows(name: str) -> list[dict]:
    with (DATA / f"{name}.csv").open() as file:
        return [{key: parse_cell(text) for key, text in row.items()} for row in csv.DictReader(file)]
