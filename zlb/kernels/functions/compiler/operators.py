"""What an operator means for each pair of types. None of these functions takes a union: see `Flow.dispatch`."""

import operator

import numpy as np

from zlb.kernels.functions.compiler import dicts, fields, integers, library, numbers, sequences
from zlb.kernels.functions.compiler.code import FALSE, TRUE
from zlb.kernels.functions.compiler.constants import KEYED_KINDS, ROW_KINDS, lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.text import formats, letters, scans, strings
from zlb.kernels.functions.compiler.text import library as text_library
from zlb.kernels.functions.compiler.values import (
    Generator,
    Int,
    Known,
    Letters,
    List,
    Record,
    Text,
    Value,
    make_int,
    make_record,
    split_record,
)

PLAIN_KINDS = (*ROW_KINDS, *KEYED_KINDS, str, range, type(None))
"""The truth of their objects, and their equality with None, involve no code of the user's."""
SET_KINDS = {set, frozenset}
COMPARED_MAX = 32


def test(flow: Flow, value: Value) -> str:
    """Return the condition that a value, which may be a union, is true."""
    truth = flow.dispatch(lambda one: integers.make_bool(flow, _test_option(flow, one)), value)
    return numbers.test(flow, truth)


def compute(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of the function of that name in `operator`."""
    if numbers.is_number(a) and numbers.is_number(b):
        return numbers.compute(flow, name, a, b)
    kinds = a.type.kind, b.type.kind
    if kinds[0] is bytearray and name == "add":
        return flow.inline(text_library.join_bytearray, a, b)
    if kinds[0] is not bytearray and (strings.is_text(a) or strings.is_text(b)):
        return _compute_text(flow, name, a, b)
    if {*kinds} <= SET_KINDS:
        return letters.combine_sets(flow, name, a, b)
    if name == "or_" and kinds == (dict, dict):
        return dicts.make(flow, fields.read_all(flow, a) | fields.read_all(flow, b))
    if name == "add" and kinds == (list, list):
        return flow.inline(library.join_lists, a, b)
    if (
        name == "add"
        and kinds == (tuple, tuple)
        and isinstance(a.type, Record)
        and isinstance(b.type, Record)
    ):
        return make_record([*split_record(a), *split_record(b)])
    if name == "mul" and kinds in ((list, int), (int, list)):
        return flow.inline(library.repeat_list, *((a, b) if kinds[0] is list else (b, a)))
    if name == "or_" and kinds == (type, type):  # for `isinstance`
        union = a.constant | b.constant
        return Value(Known(flow.findings.tables.setdefault(union, union)))  # the same object in each pass
    return flow.give_up(f"this operator on {kinds[0].__name__} and {kinds[1].__name__}")


def compute_in_place(flow: Flow, name: str, a: Value, b: Value) -> Value:
    if name == "add" and isinstance(a.type, List) and b.type.kind is not np.ndarray:
        return flow.inline(library.extend_in_place, a, b)
    if name == "add" and a.type.kind is bytearray:
        return flow.inline(text_library.add_to_bytearray, a, b)
    if name == "or_" and a.type.kind is dict:
        dicts.update(flow, a, b)
        return a
    if a.type.kind in (list, set):
        flow.give_up(f"this change of a {a.type.kind.__name__}")
    return compute(flow, name, a, b)


def compare(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of "lt", "eq" or the like."""
    if numbers.is_number(a) and numbers.is_number(b):
        return numbers.compare(flow, name, a, b)
    a, b = (strings.open_text(flow, one) if strings.is_bytearray(one) else one for one in (a, b))
    kinds = a.type.kind, b.type.kind
    if strings.is_text(a) and kinds[0] is kinds[1]:
        return strings.fold(flow, getattr(operator, name), a, b) or strings.compare(flow, name, a, b)
    if {*kinds} <= SET_KINDS:
        return letters.compare_sets(flow, name, a, b)
    if isinstance(a.type, Letters) or isinstance(b.type, Letters):
        x, y = letters.read_letters(a), letters.read_letters(b)
        if x and y:
            return strings.compare(flow, name, x, y)
    if kinds in ((list, list), (tuple, tuple)):
        return flow.inline(library.compare_sequences, a, b, Value(Known(getattr(operator, name))))
    if name in ("eq", "ne") and kinds[0] is kinds[1] and kinds[0] in (type, type(len)):
        return make_int(getattr(operator, name)(a.constant, b.constant), bool)
    if name in ("eq", "ne") and type(None) in kinds and {*kinds} <= {*PLAIN_KINDS, int, bool, float}:
        return make_int((kinds[0] is kinds[1]) == (name == "eq"), bool)
    if name in ("eq", "ne") and {*kinds} == {str, int}:
        return make_int(name == "ne", bool)
    return flow.give_up(f"a comparison of {kinds[0].__name__} and {kinds[1].__name__}")


def is_identical(flow: Flow, a: Value, b: Value) -> Value:
    is_text = strings.is_text(a) and a.type != b.type  # Python may share equal constants
    if isinstance(a.type, Known) and isinstance(b.type, Known) and not is_text:
        return make_int(a.type == b.type, bool)
    if a.type.kind is b.type.kind is bool:
        return numbers.compare(flow, "eq", a, b)
    if a.type.kind is b.type.kind:
        flow.give_up(f"`is` between two of {a.type.kind.__name__}")
    return make_int(False, bool)


def is_contained(flow: Flow, item: Value, container: Value) -> Value:
    kind = container.type.kind
    if strings.is_text(container):
        return strings.fold(flow, operator.contains, container, item) or scans.contains(flow, container, item)
    if kind is dict and (found := dicts.contains(flow, container, item)):
        return found
    if letters.is_made_set(container):
        return letters.contains(flow, container, item)
    if strings.is_text(item) and _has_few_texts(container, item.type.kind):
        equals = [compare(flow, "eq", item, lift(flow, one)) for one in sorted(container.constant)]
        return integers.make_bool(flow, flow.any(*(numbers.test(flow, one) for one in equals)))
    if kind in KEYED_KINDS:
        return flow.inline(library.has_key, item, container)
    if kind is range:
        return flow.inline(library.is_in_range, item, sequences.open_sequence(flow, container))
    if kind in (list, tuple) or isinstance(container.type, Generator):
        return flow.inline(library.is_in, item, container)
    if kind is np.ndarray and isinstance(item.type, Int):
        return flow.inline(library.is_in, item, container)
    return flow.give_up(f"`in` with a {kind.__name__}")


def _compute_text(flow: Flow, name: str, a: Value, b: Value) -> Value:
    if name == "mul":
        return strings.repeat(flow, *((a, b) if strings.is_text(a) else (b, a)))
    if folded := strings.fold(flow, getattr(operator, name), a, b):
        return folded
    if name == "add":
        return strings.concatenate(flow, a, b)
    if name == "mod":
        return formats.interpolate(flow, a, b)
    return flow.give_up(f"this operator on {a.type.kind.__name__} and {b.type.kind.__name__}")


def _has_few_texts(container: Value, kind: type) -> bool:
    """Return whether comparing each item of a global is faster than searching it in memory."""
    if not isinstance(container.type, Known) or container.type.kind not in (list, tuple, *KEYED_KINDS):
        return False
    return len(container.constant) <= COMPARED_MAX and all(type(one) is kind for one in container.constant)


def _test_option(flow: Flow, value: Value) -> str:
    if numbers.is_number(value):
        return numbers.test(flow, value)
    if value.type.kind not in PLAIN_KINDS:
        flow.give_up(f"the truth of a {value.type.kind.__name__}")
    if isinstance(value.type, Known):
        return TRUE if value.constant else FALSE
    if value.type.kind is dict:
        return TRUE if fields.read_all(flow, value) else FALSE
    if letters.is_made_set(value):
        return numbers.test(flow, letters.measure_set(flow, value))
    if isinstance(value.type, Text):  # also if it is not ASCII
        return numbers.test(flow, strings.measure(flow, value))
    return numbers.test(flow, sequences.measure(flow, value))
