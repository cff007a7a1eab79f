"""The operations of dicts whose keys are constant strings. `library.look_up` searches other global dicts as tables."""

from collections.abc import Callable, Mapping
from functools import partial

from zlb.kernels.functions.compiler import fields, library
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates, translates_method
from zlb.kernels.functions.compiler.text import strings
from zlb.kernels.functions.compiler.values import (
    NONE,
    UNBOUND,
    Generator,
    Instance,
    Value,
    make_int,
    make_record,
    make_text,
)


def read_key(flow: Flow, key: Value) -> str:
    return strings.read_option(flow, key, "a key")


def make(flow: Flow, given: Mapping[str, Value]) -> Value:
    made = fields.create(flow, dict)
    for name, value in given.items():
        fields.write(flow, made, name, value)
    return made


@translates("builtins.dict")
def construct(flow: Flow, source: Value | None = None, /, **more: Value) -> Value:
    return make(flow, _merge(flow, source, more))


@translates_method("copy", dict)
def copy(flow: Flow, owner: Value, /) -> Value:
    return construct(flow, owner)


@translates_method("update", dict)
def update(flow: Flow, owner: Value, source: Value | None = None, /, **more: Value) -> Value:
    for name, value in _merge(flow, source, more).items():
        fields.write(flow, owner, name, value)
    return NONE


def get_item(flow: Flow, owner: Value, key: Value) -> Value:
    if _is_table(owner, key):
        return flow.inline(library.look_up, owner, key)
    return fields.require_present(flow, fields.read(flow, owner, read_key(flow, key)))


@translates_method("get", dict)
def get(flow: Flow, owner: Value, key: Value, default: Value = NONE, /) -> Value:
    if _is_table(owner, key):
        return flow.inline(library.look_up_or, owner, key, default)
    field = fields.read(flow, owner, read_key(flow, key))
    return flow.dispatch(lambda one: default if one == UNBOUND else one, field)


@translates_method("pop", dict)
def pop(flow: Flow, owner: Value, key: Value, default: Value = UNBOUND, /) -> Value:
    """This also translates `del`."""
    if owner.type.kind is not dict:
        flow.give_up(f"`del` in a {owner.type.kind.__name__}")
    name = read_key(flow, key)
    value = fields.require_present(flow, get(flow, owner, key, default))
    fields.write(flow, owner, name, UNBOUND)
    return value


def contains(flow: Flow, owner: Value, key: Value) -> Value | None:
    """Return None for a table."""
    if _is_table(owner, key):
        return None
    field = fields.read(flow, owner, read_key(flow, key))
    return flow.dispatch(lambda one: make_int(one != UNBOUND, bool), field)


def view(choose: Callable[[Value, Value], Value], flow: Flow, owner: Value, /) -> Value:
    """Return a generator of what `choose` makes of each key and value. Its loop is unrolled."""

    def produce(consume: Callable[[Value], None]) -> None:
        site, present = flow.site, fields.read_all(flow, owner)
        keys = list(present)
        for key in keys:
            consume(choose(make_text(key), present[key]))
            flow.site = site
            present = fields.read_all(flow, owner)
            if list(present) != keys:
                flow.give_up("a dict whose keys change in a loop over it", Cause.UNUSUAL)

    return Value(Generator(produce))


view_keys = translates_method("keys", dict)(partial(view, lambda key, value: key))
translates_method("values", dict)(partial(view, lambda key, value: value))
translates_method("items", dict)(partial(view, lambda *pair: make_record(pair)))


def _merge(flow: Flow, source: Value | None, more: fields.Fields) -> fields.Fields:
    return more if source is None else fields.read_all(flow, source) | more


def _is_table(owner: Value, key: Value) -> bool:
    if isinstance(owner.type, Instance):
        return False
    return type(strings.read_plain(key)) is not str or not fields.has_few_names(owner.constant)
