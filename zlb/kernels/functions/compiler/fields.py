"""The fields of objects and of dicts whose keys are constant strings. They need no memory.

A field is a variable that is named by the site that made its owner, so every alias sees a change, and branches and
loops treat it like other variables. So are the owner's keys, in their order. If a site makes a second object, the first
one loses its fields. So each object has a serial number, and using a former one gives up.

A global's fields are constants, unless they are private: see `stores.py`. `lift` then gives their dict the type of one
that the kernel has made, so that nothing takes it for a constant.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from functools import partial
from typing import Any

from zlb.kernels.functions.compiler.code import TRUE, Cause
from zlb.kernels.functions.compiler.constants import lift
from zlb.kernels.functions.compiler.flow import HEAP, SERIAL, Flow, Variable, locate_field
from zlb.kernels.functions.compiler.stores import Field, Restart, view_fields
from zlb.kernels.functions.compiler.values import (
    NONE,
    UNBOUND,
    Instance,
    Known,
    Untranslatable,
    Value,
    list_options,
    require_data,
)

Fields = dict[str, Value]
NUMBER, KEYS, SPELLED = 0, 1, 2
"""In place of a field's name, these name the variables with the serial number, the keys and `note_spelled`'s mark."""
FIELDS_MAX = 64
"""A larger global dict is a table."""
NO_KEYWORDS = Value(Known({}))
"""The only value of a parameter `**keywords`. A decorator's wrapper passes it on."""


@dataclass(frozen=True)
class Leftover:
    """Stands for what an earlier integer has stored in a global. A copy of the dict may hold it, and drop it."""

    field: Field


def create(flow: Flow, kind: type) -> Value:
    """Return a new object without fields."""
    last = flow.variables[SERIAL]
    for key in list(flow.variables):
        if key[0] == HEAP and isinstance(key[1], tuple) and key[1][0] == flow.site:
            flow.variables[key] = UNBOUND
    serial = Value(last.type, (flow.emit(f"add i64 {last.parts[0]}, 1"),))
    made = Value(Instance(kind, flow.site), serial.parts)
    flow.variables[SERIAL] = flow.variables[_locate(made, NUMBER)] = serial
    flow.variables[_locate(made, KEYS)] = _intern(flow, ())
    return made


def read(flow: Flow, owner: Value, name: str) -> Value:
    """Return a field. It is `UNBOUND` on the paths that have none."""
    whole = find_global(owner)
    if whole is None:
        _require_latest(flow, owner)
        return flow.variables.get(_locate(owner, name), UNBOUND)
    field = Field(Known(whole), name)
    if field in flow.findings.stores.private:
        return require_current(flow, _copy_global(flow, field))
    return lift(flow, whole[name]) if name in whole else UNBOUND


def read_item(flow: Flow, items: Value, index: int) -> Value:
    """Return an item of a global list in which the kernel stores."""
    return require_current(flow, _copy_global(flow, Field(Known(find_global(items)), str(index))))


def read_all(flow: Flow, owner: Value) -> Fields:
    """Return the fields of a dict in their order. They may be leftovers."""
    if owner.type.kind is not dict:
        flow.give_up(f"a {owner.type.kind.__name__} as a dict")
    whole = find_global(owner)
    if whole is not None:
        return {key: _copy_global(flow, Field(Known(whole), key)) for key in _list_global_keys(flow, whole)}
    _require_latest(flow, owner)
    keys = require_present(flow, flow.variables.get(_locate(owner, KEYS), UNBOUND))
    if not isinstance(keys.type, Known):
        flow.give_up("a dict whose keys depend on the integer")
    return {key: require_present(flow, flow.variables[_locate(owner, key)]) for key in keys.constant}


def note_spelled(flow: Flow, owner: Value) -> None:
    """Record that all fields of a dict or a list become text."""
    if (whole := find_global(owner)) is not None:
        flow.variables[locate_field((Known(whole),), SPELLED)] = NONE


def list_spelled(flow: Flow) -> frozenset[Known]:
    """Return the dicts with private fields that each path to this point has turned into text."""
    owners = (field.owner for field in flow.findings.stores.private)
    return frozenset(one for one in owners if flow.variables.get(locate_field((one,), SPELLED)) == NONE)


def write(flow: Flow, owner: Value, name: str, value: Value) -> Value:
    """`UNBOUND` deletes the field."""

    def reorder(keys: Value) -> Value:
        old = require_present(flow, keys).constant
        new = (key for key in old if key != name) if value == UNBOUND else dict.fromkeys((*old, name))
        return _intern(flow, tuple(new))

    require_lasting(flow, value)
    whole = find_global(owner)
    if whole is None:
        _require_latest(flow, owner)
        place = _locate(owner, KEYS)
        keys = flow.dispatch(reorder, flow.variables.get(place, UNBOUND))
        flow.variables[place] = keys
    else:
        _require_private(flow, Field(Known(whole), name), is_deleted=value == UNBOUND)
    flow.variables[_locate(owner, name)] = value
    return NONE


def require_lasting(flow: Flow, value: Value) -> Value:
    """Return a value that may be stored in a field."""
    try:
        return require_data(value)
    except Untranslatable as error:  # other paths may not need it
        flow.give_up(str(error))


def has_few_names(whole: dict[Any, Any]) -> bool:
    """Return whether a global dict is small, and has only strings as keys."""
    return len(whole) <= FIELDS_MAX and all(type(key) is str for key in tuple(whole))


def require_present(flow: Flow, value: Value) -> Value:
    def check(option: Value) -> Value:
        return flow.give_up("a missing key", Cause.UNUSUAL) if option == UNBOUND else option

    return flow.dispatch(check, value) if UNBOUND.type in list_options(value.type) else value


def require_current(flow: Flow, value: Value) -> Value:
    """Return a value that the kernel uses, unless it may be a leftover."""
    stores = flow.findings.stores
    for option in list_options(value.type) if stores else ():
        if isinstance(option, Known) and type(option.object) is Leftover:
            field = option.object.field
            if field in stores.private:
                raise Restart(stores.share([field]))
            flow.give_up(f"`{field.name}` of a global, which an earlier integer may have changed")
    return value


def _copy_global(flow: Flow, field: Field) -> Value:
    stores, leftover = flow.findings.stores, _intern(flow, Leftover(field))
    if field in stores.private and flow.has_stored(field):
        flow.read_fields.add(field)
        return flow.variables[locate_field((field.owner,), field.name)]
    if field not in stores.private and field not in stores.shared:
        return lift(flow, view_fields(field.owner.object)[field.name])
    return leftover if field.name in view_fields(field.owner.object) else require_current(flow, leftover)


def _list_global_keys(flow: Flow, whole: dict[Any, Any]) -> list[str]:
    """Python may add a stored key at any moment, and at the end."""
    flow.require_text()  # only that code knows the stores
    if not has_few_names(whole):
        flow.give_up("all of a dict with so many keys, or with others than strings")
    keys = list(whole)
    added = [name for name in flow.findings.stores.list_names(whole) if name not in keys]
    if len(added) > 1:
        flow.give_up("several new keys in a global, whose order the first integer decides")
    return keys + added


def _require_private(flow: Flow, field: Field, is_deleted: bool) -> None:
    stores, whole = flow.findings.stores, field.owner.object
    if field in stores.shared or (type(whole) is dict and _is_namespace(whole)):
        flow.give_up(f"a change of `{field.name}` in a global, which outlasts the integer")
    flow.require_text()  # else the paths that read it might be missing
    if is_deleted:
        raise Restart(stores.share([field]))
    if field not in stores.private:
        raise Restart(stores.assume_private(field))


def _is_namespace(whole: dict[Any, Any]) -> bool:
    return whole is NO_KEYWORDS.constant or not has_few_names(whole) or "__name__" in whole


def _require_latest(flow: Flow, owner: Value) -> None:
    flow.dispatch(partial(_compare_serial, flow, owner), flow.variables.get(_locate(owner, NUMBER), UNBOUND))


def _compare_serial(flow: Flow, owner: Value, serial: Value) -> Value:
    if serial.parts != owner.parts:
        is_former = (
            TRUE if serial == UNBOUND else flow.emit(f"icmp ne i64 {serial.parts[0]}, {owner.parts[0]}")
        )
        flow.give_up_if(is_former, "several objects that one line has made", Cause.UNSUPPORTED)
    return NONE


def _locate(owner: Value, name: Hashable) -> Variable:
    """An object and its `__dict__` have the same site."""
    return locate_field(owner.expect(Instance).site, name)


def find_global(owner: Value) -> Any:
    """Return the user's dict or list that a value stands for; None if the kernel has made it."""
    known = owner.type if isinstance(owner.type, Known) else owner.expect(Instance).site[0]
    return known.object if isinstance(known, Known) else None


def _intern(flow: Flow, constant: Hashable) -> Value:
    """Equal constants have one type in all passes."""
    return Value(Known(flow.findings.tables.setdefault(constant, constant)))
