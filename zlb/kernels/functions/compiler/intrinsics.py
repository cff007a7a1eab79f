"""Finds the translations of functions, methods and attributes, and has those that need no module of their own."""

import functools
import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import MethodDescriptorType, UnionType
from typing import Any, NamedTuple, cast

import numpy as np

from zlb.kernels.functions.compiler import (
    fields,
    floats,
    integers,
    library,
    memory,
    modular,  # noqa: F401 - it registers its intrinsics
    numbers,
    objects,
    operators,
    registry,
    sequences,
    twister,
)
from zlb.kernels.functions.compiler.constants import (
    FLOAT_KINDS,
    INTEGER_KINDS,
    KEYED_KINDS,
    NUMPY_INTEGERS,
    lift,
)
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ONE, ZERO
from zlb.kernels.functions.compiler.objects import Member
from zlb.kernels.functions.compiler.registry import Translation, translates
from zlb.kernels.functions.compiler.text import digits, letters, methods, strings, words
from zlb.kernels.functions.compiler.values import (
    NONE,
    WORD_MAX,
    Array,
    Generator,
    Int,
    Known,
    List,
    Record,
    Value,
    make_int,
    make_record,
    split_parts,
    split_record,
)
from zlb.kernels.functions.references import is_random_changed

DEFAULT_DTYPE = Value(Known(float))


class Method(NamedTuple):
    """Stands for a method in a call. Its translation takes the owner as the first argument."""

    translation: Translation | None
    original: Callable[..., Any] | None = None
    """The method itself, if Python may call it with constants."""


def find_function(function: object) -> Translation | None:
    if isinstance(function, Method):
        return function.translation or _refuse_method
    return registry.FUNCTIONS.get(id(function)) or registry.find_installed(function)


def find_method(owner: Value, name: str) -> Member | None:
    """Return a method of a built-in class."""
    kind = owner.type.kind
    if isinstance(owner.type, List) and name in LIST_CHANGES:
        return _bind(Method(LIST_CHANGES[name]), owner)
    if isinstance(owner.type, Known) and kind is type and (owner.constant, name) in methods.CLASS_METHODS:
        return _bind(Method(methods.CLASS_METHODS[owner.constant, name], getattr(owner.constant, name)))
    if kind is random.Random and name in vars(twister.Random):
        return Member(Value(Known(getattr(owner.constant, name, None))))
    translation = registry.METHODS.get((np.integer if kind in NUMPY_INTEGERS else kind, name))
    is_constant = strings.is_text(owner) and strings.read_plain(owner) is not strings.VARYING
    if is_constant and type(vars(kind).get(name)) is MethodDescriptorType and name not in methods.SIZED:
        return _bind(Method(translation, vars(kind)[name]), owner)
    return None if translation is None else _bind(Method(translation), owner)


def is_consumer(function: Value) -> bool:
    """Return whether a function only goes through its argument once, so that a list need not be made for it."""
    return isinstance(function.type, Known) and find_function(function.constant) in methods.CONSUMERS


def fold_call(
    flow: Flow, function: object, arguments: Sequence[Value], keywords: Mapping[str, Value]
) -> Value | None:
    """Let Python compute a function of text, if its arguments are constants."""
    if isinstance(function, Method):
        function = function.original
    elif not any(function is one for one in methods.FOLDED):
        return None
    return strings.fold(flow, function, *arguments, **keywords) if callable(function) else None


def _bind(method: Method, *owner: Value) -> Member:
    return Member(Value(Known(method)), owner)


def _refuse_method(flow: Flow, owner: Value, /, *arguments: Value, **keywords: Value) -> Value:
    flow.give_up(f"this method of a {owner.type.kind.__name__}")


def get_attribute(flow: Flow, name: str, owner: Value) -> Value:
    kind = owner.type.kind
    if kind is range and name in RANGE_FIELDS:
        return split_record(sequences.open_sequence(flow, owner))[RANGE_FIELDS.index(name)]
    if kind is np.ndarray and name in ("shape", "size", "ndim"):
        array = sequences.open_sequence(flow, owner)
        shape = split_parts(array.expect(Array).shape, array.parts[1:])
        if name == "size":
            return functools.reduce(partial(integers.compute, flow, "mul"), shape)
        return make_record(shape) if name == "shape" else make_int(len(shape))
    member = objects.look_up(flow, name, owner)
    if member.bound:
        flow.give_up(f"the method `{name}` where it is not called")
    return member.value


def _convert(kind: type, flow: Flow, number: Value = ZERO, /) -> Value:
    if kind is float and strings.read_plain(number) in ("inf", "-inf"):
        return lift(flow, float(strings.read_plain(number)))
    return numbers.convert(flow, kind, number)


def _make_integer(flow: Flow, number: Value = ZERO, /, base: Value | None = None) -> Value:
    if base is None and not strings.is_text(number):
        return numbers.convert(flow, int, number)
    base = base or make_int(10)
    return strings.fold(flow, int, number, base) or digits.parse(flow, number, base)


def _test(flow: Flow, value: Value = ZERO, /) -> Value:
    return integers.make_bool(flow, operators.test(flow, value))


def _measure(flow: Flow, value: Value, /) -> Value:
    if isinstance(value.type, Known) and value.type.kind in (str, *KEYED_KINDS):
        return make_int(len(value.constant))
    if value.type.kind is dict:
        return make_int(len(fields.read_all(flow, value)))
    if letters.is_made_set(value):
        return letters.measure_set(flow, value)
    if value.type.kind is str and (folded := strings.fold(flow, len, value)):
        return folded
    return integers.require(flow, sequences.measure(flow, value), 0, WORD_MAX, "such a long range")


def _make_range(flow: Flow, first: Value, second: Value | None = None, step: Value = ONE, /) -> Value:
    bounds = (ZERO, first, step) if second is None else (first, second, step)
    fields = [integers.demand(flow, numbers.read_index(flow, bound)) for bound in bounds]
    flow.give_up_if(integers.compare(flow, "eq", fields[-1], ZERO), "a step of zero")
    return make_record(fields, range)


def _make_tuple(flow: Flow, items: Value, /) -> Value:
    if items.type.kind is not tuple:
        flow.give_up("tuple() of anything but a tuple")
    return items


def _find_class(flow: Flow, value: Value, /) -> Value:
    if not flow.is_in_library and not _has_own_class(value):
        flow.give_up("this use of type()")
    return Value(Known(value.type.kind))


def _has_own_class(value: Value) -> bool:
    """Return whether the `kind` of a value is the class that it has in Python."""
    is_generator = isinstance(value.type, Generator)
    return not is_generator and not objects.is_stand_in(value.type.kind)


def _is_instance(flow: Flow, value: Value, classes: Value, /) -> Value:
    listed = split_record(classes) if isinstance(classes.type, Record) else [classes]
    if not all(one.type.kind in (type, UnionType) for one in listed) or not _has_own_class(value):
        flow.give_up("this use of isinstance()")
    return make_int(issubclass(value.type.kind, tuple(one.constant for one in listed)), bool)


def _require_number(flow: Flow, value: Value) -> Value:
    if not numbers.is_number(value):
        flow.give_up(f"a function of numbers on a {value.type.kind.__name__}")
    return value


def _call_c(name: str, flow: Flow, number: Value, /) -> Value:
    return floats.call_c(flow, name, _require_number(flow, number))


def _fmod(flow: Flow, a: Value, b: Value, /) -> Value:
    return floats.fmod(flow, _require_number(flow, a), _require_number(flow, b))


def _raise_float(flow: Flow, a: Value, b: Value, /) -> Value:
    return floats.raise_to(flow, _require_number(flow, a), _require_number(flow, b), float)


def _take_root(flow: Flow, number: Value, /) -> Value:
    return floats.take_root(flow, _require_number(flow, number), float)


def _take_numpy_root(flow: Flow, number: Value, /) -> Value:
    if not numbers.is_number(number) or type(np.sqrt(cast(Any, number.type.kind)(1))) is not np.float64:
        flow.give_up(f"np.sqrt() of a {number.type.kind.__name__}")
    if isinstance(number.type, Int):
        integers.require(flow, number, -(2**63), 2**64 - 1, "np.sqrt() of such an integer")
    return floats.take_root(flow, number, np.float64)


def _make_zeros(flow: Flow, shape: Value, dtype: Value = DEFAULT_DTYPE) -> Value:
    named = dtype.constant if isinstance(dtype.type, Known) else None
    is_plain = (
        named in ("bool", "int64", "uint8") if isinstance(named, str) else isinstance(named, type | np.dtype)
    )
    kind = np.dtype(named).type if is_plain else None
    if kind not in INTEGER_KINDS | FLOAT_KINDS or not np.dtype(named).isnative:
        flow.give_up("an array of this dtype")
    if isinstance(shape.type, Known) and shape.type.kind is tuple:
        shape = make_record([lift(flow, size) for size in shape.constant])
    sizes = split_record(shape) if isinstance(shape.type, Record) and shape.type.kind is tuple else [shape]
    if not sizes or any(size.type.kind is bool for size in sizes):
        flow.give_up("an array of this shape")
    return memory.make_array(
        flow, [flow.dispatch(partial(numbers.read_index, flow), size) for size in sizes], kind
    )


@translates(library.unsupported)
def _refuse(flow: Flow, what: Value, /) -> Value:
    flow.give_up(what.constant)


@translates(twister.require_text)
def _require_text(flow: Flow, /) -> Value:
    if is_random_changed():
        flow.give_up("`random`, whose methods the program has replaced")
    flow.require_text()
    return NONE


@translates(twister.mix)
def _mix_words(flow: Flow, *operands: Value) -> Value:
    """Translate `twister.mix` with 32 bits, of which a vector has twice as many, and multiplies them faster."""
    own, before, factor, addend = (words.narrow(flow, integers.demand(flow, one)) for one in operands)
    steps = ("lshr", 30), ("xor", before), ("mul", factor), ("xor", own), ("add", addend)
    return words.widen(flow, words.chain(flow, before, *steps), 0, twister.MASK)


def _apply_unary(name: str, flow: Flow, a: Value, /) -> Value:
    return numbers.compute_unary(flow, name, a)


def _apply(action: Callable[..., Value], name: str, flow: Flow, a: Value, b: Value, /) -> Value:
    return action(flow, name, a, b)


RANGE_FIELDS = ("start", "stop", "step")
ARITHMETIC = (
    "add",
    "sub",
    "mul",
    "truediv",
    "floordiv",
    "mod",
    "pow",
    "lshift",
    "rshift",
    "and_",
    "or_",
    "xor",
)
FUNCTIONS: dict[Any, Translation] = {
    **methods.FUNCTIONS,
    **{kind: partial(_convert, kind) for kind in INTEGER_KINDS | FLOAT_KINDS},
    **{f"math.{name}": partial(_call_c, name) for name in floats.C_FUNCTIONS},
    **{f"operator.{name}": partial(_apply, operators.compute, name) for name in ARITHMETIC},
    **{f"operator.{name}": partial(_apply, operators.compare, name) for name in floats.PREDICATES},
    "builtins.abs": partial(_apply_unary, "abs"),
    "builtins.bool": _test,
    "builtins.isinstance": _is_instance,
    "builtins.len": _measure,
    "builtins.int": _make_integer,
    "builtins.range": _make_range,
    "builtins.tuple": _make_tuple,
    "builtins.type": _find_class,
    "math.fmod": _fmod,
    "math.pow": _raise_float,
    "math.sqrt": _take_root,
    "operator.index": numbers.read_index,
    "numpy.empty": _make_zeros,
    "numpy.sqrt": _take_numpy_root,
    "numpy.zeros": _make_zeros,
    library.call_c_log: partial(_call_c, "log"),
    "random.Random": twister.Random,
}
METHODS: dict[tuple[Any, str], Translation] = {
    **methods.METHODS,
    **{(kind, "bit_count"): integers.count_ones for kind in (int, bool, np.integer)},
    **{(kind, "bit_length"): integers.measure_length for kind in (int, bool)},
}
LIST_CHANGES: dict[str, Translation] = {
    "append": sequences.append,
    "extend": library.extend,
    "insert": library.insert,
    "pop": library.pop,
    "reverse": library.reverse,
    "sort": library.sort_in_place,
}
"""Only for lists that compiled code has made."""
for _original, _translation in FUNCTIONS.items():
    translates(_original)(_translation)
registry.METHODS.update(METHODS)
