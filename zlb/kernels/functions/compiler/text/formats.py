"""`str`, `format`, f-strings, `%` and `str.format`, for integers and text. The templates are constants."""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial, reduce
from string import Formatter
from types import FunctionType
from typing import NamedTuple

import numpy as np

from zlb.kernels.functions.compiler import data_classes, integers, library, numbers, objects
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.constants import lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ZERO
from zlb.kernels.functions.compiler.text import binary, containers, digits, strings
from zlb.kernels.functions.compiler.text.strings import concatenate, fold, open_text, read_option
from zlb.kernels.functions.compiler.values import Int, Known, Record, Value, make_int, make_text, split_record

EMPTY = make_text("")
FLAGS = r"(?P<plus>\+?)(?P<prefix>#?)(?P<zero>0?)(?P<width>[0-9]{0,3})"
SPECIFICATION = re.compile(r"(?:(?P<fill>[ -~])?(?P<side>[<>]))?" + FLAGS + "(?P<code>[bdosxX]?)")
FIELD = re.compile(f"%(?P<side>-?){FLAGS}(?P<code>.?)", re.DOTALL)
CONVERSIONS = {"s": str, "r": repr, "a": ascii}


class Layout(NamedTuple):
    """The parts of a format specification that are compiled."""

    code: str = ""
    width: int = 0
    has_prefix: bool = False
    has_zeros: bool = False
    plus: str = ""
    side: str = ""
    fill: str = " "


def convert(conversion: str, flow: Flow, value: Value = EMPTY, /) -> Value:
    """Return the result of one of `CONVERSIONS`."""
    if folded := fold(flow, CONVERSIONS[conversion], value):
        return folded
    if containers.is_fixed_time(value):
        return make_text(CONVERSIONS[conversion](value.constant))
    kind = value.type.kind
    if conversion != "a" and objects.is_plain(kind):
        return _convert_object(conversion, flow, value)
    if (conversion != "a" and kind in (dict, list, tuple)) or (conversion == "r" and kind is str):
        return containers.spell(flow, containers.Style(), value)
    if conversion != "s" and value.type.kind not in (int, bool):
        flow.give_up(f"repr() of a {value.type.kind.__name__}")
    if value.type.kind is bool:
        return flow.choose(numbers.test(flow, value), partial(make_text, "True"), partial(make_text, "False"))
    return _lay_out(flow, value, Layout())


def make_string(
    flow: Flow, value: Value = EMPTY, /, encoding: Value | None = None, errors: Value | None = None
) -> Value:
    """Return the result of `str`."""
    if encoding is None and errors is None:
        return convert("s", flow, value)
    return binary.decode(flow, value, encoding or binary.UTF8, errors or binary.STRICT)


def spell_with_prefix(code: str, flow: Flow, number: Value, /) -> Value:
    """Return the result of `bin`, `oct` or `hex`."""
    return _lay_out(flow, numbers.read_index(flow, number), Layout(code, has_prefix=True))


def format_value(flow: Flow, value: Value, specification: Value = EMPTY, /) -> Value:
    if folded := fold(flow, format, value, specification):
        return folded
    text = read_option(flow, specification, "a format")
    if not text:
        return convert("s", flow, value)
    found = SPECIFICATION.fullmatch(text)
    if not found or (found["zero"] and found["side"]):
        flow.give_up(f"the format {text!r}")
    return _lay_out(
        flow, value, _read_layout(found)._replace(side=found["side"] or "", fill=found["fill"] or " ")
    )


def interpolate(flow: Flow, template: Value, values: Value) -> Value:
    """Return `template % values`."""
    constant = strings.read_plain(open_text(flow, template, allows_utf8=True))
    if constant is strings.VARYING:
        flow.give_up("a format that is not a constant")
    is_binary = isinstance(constant, bytes)
    text = constant.decode("latin-1") if is_binary else constant
    waiting, pieces, at = _list_arguments(flow, values), [], 0

    def add_literal(literal: str) -> None:
        pieces.append(make_text(literal.encode("latin-1") if is_binary else literal))

    for found in FIELD.finditer(text):
        add_literal(text[at : found.start()])
        at = found.end()
        if found[0] == "%%":
            add_literal("%")
        elif not waiting:
            flow.give_up("too few arguments for a format", Cause.UNUSUAL)
        else:
            pieces.append(flow.dispatch(partial(_fill_field, flow, found, is_binary), waiting.pop(0)))
    if waiting:
        flow.give_up("too many arguments for a format", Cause.UNUSUAL)
    add_literal(text[at:])
    return reduce(partial(concatenate, flow), pieces)


def fill_template(flow: Flow, template: Value, /, *arguments: Value, **keywords: Value) -> Value:
    """Return the result of `str.format`."""
    text = read_option(flow, template, "a format")
    return _Template(flow, arguments, keywords).fill(text, may_nest=True)


class _Template:
    """One call of `str.format`, which numbers the fields that have no name."""

    def __init__(self, flow: Flow, arguments: Sequence[Value], keywords: Mapping[str, Value]) -> None:
        self._flow = flow
        self._values = {name: value for name, value in keywords.items() if not name.isdigit()}
        self._values |= {str(at): value for at, value in enumerate(arguments)}
        self._unnamed = 0
        self._has_numbers = False

    def fill(self, text: str, may_nest: bool) -> Value:
        flow, result = self._flow, EMPTY
        for literal, name, specification, conversion in self._parse(text):
            result = concatenate(flow, result, lift(flow, literal))
            if name is None:
                continue
            value = self._look_up(name)
            is_too_deep = "{" in (specification or "") and not may_nest
            if conversion not in (None, *CONVERSIONS) or is_too_deep:
                flow.give_up(f"the format {text!r}")
            if conversion:
                value = flow.dispatch(partial(convert, conversion, flow), value)
            inner = self.fill(specification or "", may_nest=False)
            result = concatenate(flow, result, flow.dispatch(partial(format_value, flow), value, inner))
        return result

    def _parse(self, text: str) -> Iterator[tuple[str, str | None, str | None, str | None]]:
        try:
            return iter(list(Formatter().parse(text)))
        except ValueError:
            self._flow.give_up(f"the format {text!r}", Cause.UNUSUAL)

    def _look_up(self, name: str) -> Value:
        self._has_numbers |= name.isdigit()
        if not name:
            name = str(self._unnamed)
            self._unnamed += 1
        if name not in self._values or not name.isalnum() and not name.isidentifier():
            self._flow.give_up(f"the field {name!r} of a format")
        if self._has_numbers and self._unnamed:
            self._flow.give_up("fields with and without numbers", Cause.UNUSUAL)
        return self._values[name]


def _convert_object(conversion: str, flow: Flow, instance: Value) -> Value:
    """Call a class's own `__str__` or `__repr__`. `format` comes here too, so the class must have no `__format__`."""
    kind = instance.type.kind
    has_str = conversion == "s" and objects.find_in_class(kind, "__str__") is not object.__str__
    name = "__str__" if has_str else "__repr__"
    method = objects.find_in_class(kind, name)
    if type(method) is not FunctionType or objects.find_in_class(kind, "__format__") is not object.__format__:
        flow.give_up(f"the text of a {kind.__name__}")
    if data_classes.find_generated(kind, name):
        return data_classes.represent(flow, instance)
    text = flow.inline(library.call, lift(flow, method), instance)
    return flow.dispatch(partial(open_text, flow, kind=str, allows_utf8=True), text)


def _read_layout(found: re.Match[str]) -> Layout:
    return Layout(
        found["code"], int(found["width"] or 0), bool(found["prefix"]), bool(found["zero"]), found["plus"]
    )


def _list_arguments(flow: Flow, values: Value) -> list[Value]:
    if values.type.kind is not tuple:
        return [values]
    if isinstance(values.type, Known):
        return [lift(flow, one) for one in values.constant]
    if not isinstance(values.type, Record):
        flow.give_up("a row of a table as the arguments of a format")
    return split_record(values)


def _fill_field(flow: Flow, found: re.Match[str], is_binary: bool, value: Value) -> Value:
    layout = _read_layout(found)._replace(side="<" if found["side"] else ">")
    if layout.code in ("d", "i", "o", "x", "X") and not found["width"].startswith("0"):
        has_zeros = layout.has_zeros and not found["side"]
        layout = layout._replace(code=layout.code.replace("i", "d"), has_zeros=has_zeros)
        text = _lay_out(flow, numbers.read_index(flow, value), layout)
        return binary.encode(flow, text) if is_binary else text
    if is_binary and layout.code in ("s", "b"):
        text = open_text(flow, value, bytes)
    elif not is_binary and layout.code in CONVERSIONS:
        text = convert(layout.code, flow, value)
    else:
        flow.give_up(f"the format {found[0]!r}")
    return strings.pad(layout.side, flow, text, make_int(layout.width)) if layout.width else text


def _lay_out(flow: Flow, value: Value, layout: Layout) -> Value:
    has_flags = layout.has_prefix or layout.has_zeros or layout.plus
    is_integer = isinstance(value.type, Int) and value.type.kind is not np.bool_
    if is_integer and layout.code != "s":
        text, side = _spell(flow, integers.demand(flow, value), layout), ">"
    elif value.type.kind is str and layout.code in ("", "s") and not has_flags:
        text, side = value, "<"
    else:
        flow.give_up(f"the text of a {value.type.kind.__name__}")
    if not layout.width:
        return text
    return strings.pad(layout.side or side, flow, text, make_int(layout.width), make_text(layout.fill))


def _spell(flow: Flow, number: Value, layout: Layout) -> Value:
    code = layout.code or "d"
    prefix = f"0{code}" if layout.has_prefix and code != "d" else ""

    def spell(sign: str, lo: int, hi: int) -> Value:
        size = integers.find_magnitude(flow, integers.assume(flow, number, lo, hi))
        width = layout.width - len(sign + prefix) if layout.has_zeros else 1
        return concatenate(
            flow, make_text(sign + prefix), digits.spell_natural(flow, size, code, max(1, width))
        )

    negative = partial(spell, "-", number.bounds.lo, -1)
    natural = partial(spell, layout.plus, 0, number.bounds.hi)
    return flow.choose(integers.compare(flow, "lt", number, ZERO), negative, natural)
