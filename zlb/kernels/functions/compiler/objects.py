"""Attributes and methods, of the user's objects and of those that a kernel makes. `fields.py` keeps their values."""

import inspect
from collections import namedtuple
from functools import partial
from types import (
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, NamedTuple

from zlb.kernels.functions.compiler import fields
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.constants import lift, lift_member
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.stores import Field
from zlb.kernels.functions.compiler.values import (
    NONE,
    UNBOUND,
    Instance,
    Known,
    Value,
)
from zlb.kernels.functions.references import is_library

ABSENT = object()
PLAIN_LOOKUPS = [
    kind.__getattribute__ for kind in (object, type, tuple, list, dict, int, str, SimpleNamespace)
]
STORED = (MemberDescriptorType, type(vars(namedtuple("Pair", "first"))["first"]))
"""The descriptors of slots and of a named tuple's fields. They only read the object."""
HOOKS = ("__new__", "__setattr__", "__getattribute__", "__del__", "__slots__")
HEAP_TYPE = 1 << 9
"""The flag of a class that a `class` statement has made, which most classes written in C lack."""


class Member(NamedTuple):
    """What an attribute is. For a method, `bound` has the object or the class that is its first argument."""

    value: Value
    bound: tuple[Value, ...] = ()


def is_plain(kind: object) -> bool:
    """Return whether a class keeps its objects' attributes in a dict, without any hook."""
    if type(kind) is not type:
        return False
    bases = kind.__mro__[:-1]
    has_hooks = any(hook in vars(base) for base in bases for hook in HOOKS)
    is_own = all(base.__flags__ & HEAP_TYPE and not is_library(base.__module__) for base in bases)
    return bool(bases) and is_own and not has_hooks


def is_stand_in(kind: type) -> bool:
    """Return whether a class is one of the compiler's, which stands for one of hashlib or `random`."""
    return kind.__module__.startswith(f"{__package__}.")


def store(flow: Flow, name: str, owner: Value, value: Value) -> Value:
    kind = owner.type.kind
    what = f"a change of the attribute `{name}`"
    if not _has_own_dict(kind) and not (is_stand_in(kind) and flow.is_in_library):
        flow.give_up(f"{what} of a {kind.__name__}")
    shared = find_in_class(kind, name)
    if type(shared) is property and type(shared.fset) is FunctionType:
        flow.inline(shared.fset, owner, value)
        return NONE
    if inspect.isdatadescriptor(shared):
        flow.give_up(f"{what}, which is a {type(shared).__name__}")
    holder = owner if isinstance(owner.type, Instance) else view_attributes(flow, owner)
    return fields.write(flow, holder, name, value)


@translates("builtins.vars")
def view_attributes(flow: Flow, owner: Value, /) -> Value:
    """Return an object's `__dict__`."""
    kind = owner.type.kind
    if not _has_own_dict(kind):
        flow.give_up(f"the attributes of a {kind.__name__}")
    if isinstance(owner.type, Instance):
        return Value(Instance(dict, owner.type.site), owner.parts)
    if type(vars(owner.constant)) is not dict:
        flow.give_up(f"the attributes of this {kind.__name__}")
    return lift(flow, vars(owner.constant))


def _has_own_dict(kind: type) -> bool:
    is_usual = type(find_in_class(kind, "__dict__")) is GetSetDescriptorType
    return kind is SimpleNamespace or (is_plain(kind) and is_usual and not is_stand_in(kind))


def look_up(flow: Flow, name: str, owner: Value) -> Member:
    """Follow Python's order: a property of the class, the object's own attribute, and then the class's.

    A hook or another descriptor gives up, as it would run the user's code.
    """
    kind = owner.type.kind
    what = f"the attribute `{name}` of a {kind.__name__}"
    if kind.__module__ in ("_hashlib", "hmac"):
        what = "a hash object from outside the kernel (hash a constant prefix within it, which costs nothing)"
    if (
        isinstance(owner.type, Known)
        and isinstance(owner.constant, ModuleType)
        and name in vars(owner.constant)
    ):
        return Member(lift_member(flow, owner.constant, name))
    is_hidden = is_stand_in(kind) and name.startswith("_") and not flow.is_in_library
    is_hooked = find_in_class(kind, "__getattribute__") not in PLAIN_LOOKUPS
    if not isinstance(owner.type, Known | Instance) or is_hooked or is_hidden:
        flow.give_up(what)
    if name == "__dict__":
        return Member(view_attributes(flow, owner))
    if kind in (dict, bytearray) or (kind in (list, set) and isinstance(owner.type, Instance)):
        flow.give_up(what)
    shared = find_in_class(kind, name)
    if inspect.isdatadescriptor(shared):
        return Member(_read_descriptor(flow, shared, owner, what))
    if isinstance(owner.type, Instance):
        return _look_up_made(flow, name, owner, what)
    if isinstance(owner.constant, type):
        return _bind(flow, find_in_class(owner.constant, name), (), owner, what)
    own = object.__getattribute__(owner.constant, "__dict__") if kind.__dictoffset__ else {}
    if Field(Known(own), name) in flow.findings.stores.private:
        return Member(fields.read(flow, lift(flow, own), name))
    if name in own:
        return Member(lift(flow, own[name]))
    return _bind(flow, shared, (owner,), Value(Known(kind)), what)


def _look_up_made(flow: Flow, name: str, owner: Value, what: str) -> Member:
    kind = owner.type.kind
    own = fields.read(flow, owner, name)
    inherit = partial(_bind, flow, find_in_class(kind, name), (owner,), Value(Known(kind)), what)
    if own == UNBOUND:
        return inherit()

    def choose(option: Value) -> Value:
        member = inherit() if option == UNBOUND else Member(option)
        return flow.give_up(what) if member.bound else member.value

    return Member(flow.dispatch(choose, own))


def _bind(flow: Flow, shared: Any, instance: tuple[Value, ...], kind: Value, what: str) -> Member:
    """Return an attribute of a class, as an object or the class itself sees it."""
    if type(shared) is FunctionType:
        return Member(lift(flow, shared), instance)
    if type(shared) in (staticmethod, classmethod) and type(shared.__func__) is FunctionType:
        return Member(lift(flow, shared.__func__), (kind,) if type(shared) is classmethod else ())
    if type(shared) is MethodDescriptorType and not instance:  # such as `str.encode`
        return Member(lift(flow, shared))
    if shared is ABSENT or hasattr(type(shared), "__get__"):
        flow.give_up(what)
    return Member(lift(flow, shared))


def _read_descriptor(flow: Flow, descriptor: Any, owner: Value, what: str) -> Value:
    if type(descriptor) is property and type(descriptor.fget) is FunctionType:
        return flow.inline(descriptor.fget, owner)
    if type(descriptor) not in STORED or not isinstance(owner.type, Known):
        flow.give_up(what)
    try:
        return lift(flow, descriptor.__get__(owner.constant))
    except AttributeError:
        flow.give_up(what, Cause.UNUSUAL)


def find_in_class(kind: type, name: str) -> Any:
    return next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), ABSENT)
