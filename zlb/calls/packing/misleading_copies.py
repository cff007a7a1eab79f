"""Warns about objects that a `for` loop shares among its calls, whereas each call on a grid gets a copy."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from zlb.calls.packing.process_state import reduce_singleton
from zlb.calls.worker.module_digests import is_generator_type
from zlb.calls.worker.snapshots import take_fingerprint

GENERATORS_MAX = 1024

_sent: dict[int, tuple[object, object]] = {}
"""By id: the random generators among recent arguments, each with a fingerprint of its state at the time."""


class CopyReview:
    """Sees every object of one pickle. `warn` takes a topic and a text."""

    def __init__(self, warn: Callable[[str, str], None]) -> None:
        self._warn = warn
        self._generators: dict[int, object] = {}
        self._ordinary_types: set[type] = set()

    def see(self, value: Any) -> None:
        kind = type(value)
        if kind in self._ordinary_types:
            return
        if is_generator_type(kind):
            self._generators[id(value)] = value
        elif (numpy := sys.modules.get("numpy")) and issubclass(kind, getattr(numpy, "ndarray", ())):
            self._check_array(value, numpy)
        else:
            self._ordinary_types.add(kind)

    def _check_array(self, array: Any, numpy: Any) -> None:
        """joblib's own workers map the same file, and its manual recommends that for collecting results."""
        base = array
        while isinstance(base.base, numpy.ndarray):
            base = base.base
        if isinstance(base, numpy.memmap) and base.mode in ("r+", "w+") and array.flags.writeable:
            self._warn(
                "memmap",
                f"calls get a copy of the numpy.memmap {base.filename}, so what they write to it is lost. "
                'Return the values instead. If the calls only read it, open it with mode="r".',
            )

    def check_generators(self) -> None:
        """Call this once for the arguments of a call. Workers check the generators among a function's globals."""
        for number, generator in self._generators.items():
            if reduce_singleton(generator) is not NotImplemented:  # each worker uses its own
                continue
            state = take_fingerprint(generator)
            if number in _sent and _sent[number][1] == state:
                self._warn(
                    "generator among arguments",
                    "several calls have the same random generator among their arguments. Each gets a copy, so they "
                    "would draw the same numbers from it. Pass each call its own seed, or use NumPy's rng.spawn(n).",
                )
            if len(_sent) >= GENERATORS_MAX:
                _sent.clear()
            _sent[number] = generator, state
