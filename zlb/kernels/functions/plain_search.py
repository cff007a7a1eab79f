"""Searches with a user's function where the compiler's packages are missing.

A peer with another minor version of Python makes an environment for the submitter's version, which may have only what
workers need. So this module imports neither NumPy nor the compiler.
"""

from importlib.util import find_spec
from typing import Any

from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.interface import Found, Hit, score_result
from zlb.kernels.long_integers import Position
from zlb.kernels.python_turns import python_turn
from zlb.kernels.stop_flags import PlainFlagSearch

COMPILER_PACKAGES = "numpy", "llvmlite", "numba"


def list_missing_packages() -> list[str]:
    return [name for name in COMPILER_PACKAGES if find_spec(name) is None]


class PlainSearch(PlainFlagSearch):
    """Calls the function for each integer; implements `Search`."""

    score = staticmethod(score_result)

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...], missing: list[str]) -> None:
        self.warnings = (
            f"a worker lacks {', '.join(missing)}, so plain Python computes {kernel.name} there, which is slower",
        )
        self._kernel, self._compute = kernel, kernel.bind(values)
        self._named: set[int] = set()

    def search(self, start: int, stop: int, stop_flag: Any, hits_max: int, floor: int = 0) -> Found:
        kernel = self._kernel
        hits: list[Hit] = []
        with Position(kernel.name, self._named, kernel.name_candidate) as position, python_turn:
            for n in position.follow_python(range(start, stop)):
                if stop_flag[0] or len(hits) == hits_max:
                    return Found(n, tuple(hits))
                try:
                    digest = kernel.pack(self._compute(n))
                except (Exception, SystemExit) as error:
                    kernel.note_place(error, n)
                    raise
                if digest is not None:
                    hits.append(Hit(n, digest))
        return Found(stop, tuple(hits))
