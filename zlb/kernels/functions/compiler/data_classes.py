"""The methods that `dataclasses` generates, which have no source, and `asdict`."""

import dataclasses
import inspect
from collections.abc import Sequence
from functools import partial
from types import FunctionType
from typing import Any

from zlb.kernels.functions.compiler import dicts, fields, library, objects
from zlb.kernels.functions.compiler.constants import lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import containers, strings
from zlb.kernels.functions.compiler.values import NONE, Value, make_record


def find_generated(kind: type, name: str) -> Any:
    """Return the dataclass for which a class's method of that name was generated; None if it was not."""
    owner = next(base for base in kind.__mro__ if name in vars(base))
    method = vars(owner)[name]
    if type(method) is not FunctionType or "__dataclass_fields__" not in vars(owner):
        return None
    inner = vars(method).get("__wrapped__") if name == "__repr__" else method
    is_generated = type(inner) is FunctionType and inner.__code__.co_qualname.startswith("__create_fn__.")
    return owner if is_generated else None


def initialise(flow: Flow, instance: Value, arguments: Sequence[Value], keywords: dict[str, Value]) -> None:
    owner = find_generated(instance.type.kind, "__init__")
    signature, used_names = inspect.signature(owner.__init__), owner.__init__.__code__.co_names
    declared = {field.name: field for field in dataclasses.fields(owner)}
    try:
        given = signature.bind(instance, *arguments, **keywords).arguments
    except TypeError:
        flow.give_up(f"`{owner.__name__}` with these arguments")
    if not declared.keys() >= set(list(signature.parameters)[1:]):
        flow.give_up("a dataclass with an `InitVar`")
    site = flow.site
    for name, field in declared.items():
        flow.site = (*site, name)
        if field.init and name in given:
            value = given[name]
        elif callable(field.default_factory):
            value = flow.inline(library.call, lift(flow, field.default_factory))
        elif field.init:
            value = lift(flow, signature.parameters[name].default)
        elif name in used_names:
            value = lift(flow, field.default)
        else:
            continue
        objects.store(flow, name, instance, value)
    flow.site = site
    if "__post_init__" in used_names:
        flow.inline(library.finish_dataclass, instance)


def represent(flow: Flow, instance: Value) -> Value:
    """Return the result of a generated `__repr__`."""
    kind = instance.type.kind
    names = [field.name for field in dataclasses.fields(find_generated(kind, "__repr__")) if field.repr]
    pieces: list[str | Value] = [kind.__qualname__, "("]
    for at, (name, value) in enumerate(_read_fields(flow, instance, names).items()):
        pieces += ", " * (at > 0), name, "=", flow.inline(library.represent, value)
    return containers.join(flow, [*pieces, ")"])


@translates("dataclasses.asdict")
def convert_to_dict(flow: Flow, instance: Value, /) -> Value:
    if not dataclasses.is_dataclass(instance.type.kind):
        flow.give_up(f"asdict() of a {instance.type.kind.__name__}")
    return _copy_deeply(flow, 0, instance)


def _copy_deeply(flow: Flow, depth: int, value: Value) -> Value:
    kind, site = value.type.kind, flow.site

    def copy_part(name: str | int, part: Value) -> Value:
        flow.site = (*site, name)  # each dict needs its own
        copied = flow.dispatch(partial(_copy_deeply, flow, depth + 1), part)
        flow.site = site
        return copied

    if kind in (*strings.SCALARS, fields.Leftover):
        return value
    if depth > containers.DEPTH_MAX:
        flow.give_up("such deeply nested data")
    if kind in (list, tuple):
        items = containers.list_items(flow, value)
        return make_record([copy_part(at, item) for at, item in enumerate(items)], kind)
    if dataclasses.is_dataclass(kind):
        parts = _read_fields(flow, value, [field.name for field in dataclasses.fields(kind)])
    else:
        parts = fields.read_all(flow, value)
    return dicts.make(flow, {name: copy_part(name, part) for name, part in parts.items()})


def _read_fields(flow: Flow, instance: Value, names: Sequence[str]) -> fields.Fields:
    """Unlike a lookup of each attribute, this may return leftovers."""
    own, kind = fields.read_all(flow, objects.view_attributes(flow, instance)), instance.type.kind
    found = dict.fromkeys(names, NONE)
    for name in names:
        if name in own and not inspect.isdatadescriptor(objects.find_in_class(kind, name)):
            found[name] = own[name]
        elif (member := objects.look_up(flow, name, instance)).bound:
            flow.give_up(f"the method `{name}` as a field")
        else:
            found[name] = member.value
    return found
