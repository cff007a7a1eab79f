"""Pickles the results and exceptions of calls, or encodes them as data if the submitter asks for that."""

import os
import pickle
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from zlb.calls.exchange.pickling import dump_by_name, dump_by_value
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.notices import notices, restore_text, result_format

SCALARS = frozenset((int, float, bool, type(None)))
REPORT_MARK = "zlb-report"
"""The first word of a notice that is no warning: see `reports.py`."""
IN_PROJECT_REPORT = f"{REPORT_MARK} project"
"""Accompanies the exceptions of calls in a project, which need other advice. No receiver has this address."""
ON_ENGINE_REPORT = f"{REPORT_MARK} engine"
"""The same for calls on an engine."""
_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
_OWN_CODE = tuple(os.path.join(_PACKAGE, name, "") for name in ("calls", "workspace", "store"))


def _restore_pickle(pickled: bytes) -> bytes:
    return result_format.to_home.in_pickle(pickled) if result_format.to_home else pickled


def pack_values(
    values: list[Any],
    errors: dict[int, tuple[bytes, str]],
    large: list[memoryview] | None = None,
    takes_notices: bool = True,
) -> bytes:
    """Pickle `(values, errors by index, whether each value is a pickle, *notices)`. Large buffers go to `large`."""
    news = notices.take() if takes_notices else []
    if result_format.is_data:
        from zlb.calls.exchange.plain_data import encode_results

        return encode_results(values, errors, news, large, result_format.to_home or str)
    if len(values) == 1 and type(values[0]) in SCALARS:
        return pickle.dumps((values, errors, False, *news), 5)
    with suppress(Exception):  # it needs cloudpickle
        together, buffers = _dump(dump_by_name, (values, errors, False, *news), large is not None)
        if b"__main__" not in together:
            if large is not None:
                large += buffers
            return together
    with suppress(Exception):  # some value cannot be pickled at all
        together, buffers = _dump(dump_by_value, (values, errors, False, *news), large is not None)
        if large is not None:
            large += buffers
        return together
    packed: list[Any] = []
    for index, value in enumerate(values):
        try:
            packed.append(_restore_pickle(dump_by_value(value)))
        except Exception as error:  # noqa: BLE001
            why = (
                f"the result, a {type(value).__name__}, cannot be sent back: {type(error).__name__}: {error}"
            )
            errors[index] = describe_error(TypeError(why))
            packed.append(None)
    return pickle.dumps((packed, errors, True, *news), 5)


def _dump(dumps: Callable[..., bytes], value: object, splits: bool) -> tuple[bytes, list[memoryview]]:
    buffers: list[memoryview] = []

    def stays_inside(buffer: pickle.PickleBuffer) -> bool:
        if len(buffer.raw()) < BUFFER_BYTES_MIN:
            return True
        buffers.append(buffer.raw())
        return False

    return _restore_pickle(dumps(value, buffer_callback=stays_inside if splits else None)), buffers


def describe_error(error: BaseException) -> tuple[bytes, str]:
    """Return an exception, pickled, and its traceback without the worker's own frames."""
    import traceback

    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename.startswith(_OWN_CODE):
        trace = trace.tb_next
    text = message = type(error).__name__
    with suppress(Exception):  # if only its `__str__` raises, it still has a traceback
        text = restore_text("".join(traceback.format_exception(type(error), error, trace)))
        message = f"{type(error).__name__}: {error}"
    if result_format.is_data:
        from zlb.calls.exchange.plain_data import encode_error

        return encode_error(error, text), text
    with suppress(Exception):
        return _restore_pickle(dump_by_value(error.with_traceback(None))), text
    return pickle.dumps(RuntimeError(message), 5), text
