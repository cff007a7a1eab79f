"""A program of a user, which is not run: mypy checks that it learns what calls return."""

from typing import Any, assert_type

import zlb


def double(text: str) -> str:
    return text * 2


with zlb.Grid() as grid:
    assert_type(grid.submit(double, "a"), zlb.Future[str])
    assert_type(list(grid.map(double, ["a"], ordered=False)), list[str])
    assert_type(grid.map("count_words", ["to be"]).result(), list[Any])
    assert_type(grid.search("sha256", range(9), difficulty=1).result(), list[zlb.Hit])
    assert_type(grid.job("j-7Q2MXK"), zlb.Job)
    grid.submit(double, 2)  # type: ignore[call-overload]
