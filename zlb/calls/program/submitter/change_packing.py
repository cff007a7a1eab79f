"""Pickles the changed and the offered variables, so that they share the same objects in a worker as they do here.

Pickling each variable by itself would turn one object into several. Two rules prevent that:

* After `config.A = config.B = numpy.zeros(3)`, both variables are one `Change`, with one pickle.
* With `PIPELINE = {"model": MODEL}`, the variable `MODEL` is the *home* of that object, and the pickle of `PIPELINE`
  only refers to it. So whenever `MODEL` travels, `PIPELINE` follows it.

The bytes of a change are its pickle, and then up to three trailers, which `pickle.loads` ignores: a digest of the
earlier changes, an `Offer`, and `IN_PLACE`. `worker/module_changes.py` applies them.
"""

import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from hashlib import sha256

from zlb.calls.exchange.unsent import Unsent
from zlb.calls.packing.pickled_calls import pack_value
from zlb.calls.program.common.module_variables import IN_PLACE, Change, Keys, Variable
from zlb.calls.program.common.snapshots import IMMUTABLE, UNDEFINED
from zlb.calls.program.submitter.doubts import Doubt, Doubts
from zlb.calls.program.submitter.variable_changes import SAME, SET_UP, Comparison, format_variable
from zlb.calls.program.submitter.watched_modules import is_data
from zlb.private_interfaces import CLASS_MARK, FUNCTION_MARK


class ChangePacker:
    """Packs the variables of one grid.

    With `withholds`, as for volunteers, a changed variable that no call can reach is deleted in the workers instead.
    """

    def __init__(self, doubts: Doubts, withholds: bool) -> None:
        self._doubts = doubts
        self._withholds = withholds
        self._reached: int | None = None
        """`Doubts.count_reached` at the latest `pack`, if its result depends on that."""
        self.releases = 0
        """How often calls have come to reach more since a `pack` that depended on it."""
        self.withheld: dict[Variable, Comparison] = {}
        """Each variable that was ever withheld, as it was then."""
        self.has_code = False
        """Whether the latest changes hold functions or classes by value. Those bring the script's globals, which are
        not watched, so they must be packed again for each call."""
        self._reusable: dict[Comparison, bytes] = {}
        """The pickles of the unchanged offers among them. A variable gets a new `Comparison` when it changes."""

    def follow_reach(self) -> bool:
        """Return whether calls have come to reach something that may change the result of `pack`."""
        if self._reached is None or self._doubts.count_reached() <= self._reached:
            return False
        self._reached = None
        self.releases += 1
        return True

    def pack(
        self, comparisons: Mapping[Variable, Comparison], offers: Mapping[Variable, set[Keys]]
    ) -> tuple[Change, ...]:
        """Return the changes in the order in which a worker must apply them. `offers` has the fields of each offer."""
        groups = _group_aliases(_order_changes(comparisons, offers))
        reusable = self._reusable
        self._reusable = {}
        self.has_code = False
        self._reached = None
        changes: list[Change] = []
        sent: set[Variable] = set()
        earlier = sha256()
        for group in groups:
            first = next((known for known in group if known.is_changed), group[0])
            offered = offers.get(first.variable, ())
            if self._withholds and not self._doubts.select_reached([known.variable for known in group]):
                self._reached = self._doubts.count_reached()
                self.withheld |= {known.variable: known for known in group}
                changes.append((tuple(known.variable for known in group), b""))
                continue
            packed = reusable.get(first) or self._pickle(first, sent, offered)
            if packed is None:
                continue
            is_unchanged_offer = bool(offered) and not first.is_changed
            if _may_hold_script_globals(packed, is_unchanged_offer):
                self.has_code = True
            elif is_unchanged_offer:
                self._reusable[first] = packed

            if first.targets:  # other bytes make a worker load it again, as it must if a home has changed
                packed += earlier.digest()
            if len(groups) > 1 and not is_unchanged_offer:
                earlier.update(packed)
            if offered:
                packed += first.make_offer().pack()
            if first.is_in_place:
                packed += IN_PLACE

            aliases = [known.variable for known in group if known is not first]
            variables = first.variable, *aliases
            sent.update(variables)
            changes.append((variables, packed))
        return tuple(changes)

    def _pickle(self, known: Comparison, sent: set[Variable], offered: Collection[Keys]) -> bytes | None:
        """Return empty bytes for a variable that was deleted, and None for one that workers keep as they have it."""
        with suppress(TypeError):
            change = known.make_change(sent, offered, {})
            return b"" if change is UNDEFINED else pack_value(change, [], sys.maxsize)
        replaced = {
            keys: self._replace(known, keys, error) for keys, error in known.list_unsendable().items()
        }
        if replaced.get(()) is SAME:
            return None
        try:
            return pack_value(known.make_change(sent, offered, replaced), [], sys.maxsize)
        except TypeError as error:
            self._doubts.add_difference(known.variable, f"as it is after its import: {error}. {SET_UP}")
            return None

    def _replace(self, known: Comparison, keys: Keys, error: TypeError) -> object:
        """Return what to send for a field that cannot be pickled.

        A worker keeps its own if that may serve as well: a connection that its import opens, or its first call.
        """
        name = format_variable(known.variable, keys)
        self._reached = self._doubts.count_reached()
        if known.was_assigned(keys) and not self._doubts.may_assign(known.variable, keys):
            return Unsent(f"a call uses {name}, which your program has set: {error}. {SET_UP}")
        self._doubts.add(
            known.variable, Doubt(name, f"calls use their worker's own {name}: {error}. {SET_UP}")
        )
        return SAME


def _may_hold_script_globals(packed: bytes, is_unchanged_offer: bool) -> bool:
    has_code = FUNCTION_MARK in packed or CLASS_MARK in packed
    if has_code and is_unchanged_offer:  # mostly the module's own code, such as a lambda in a table
        return b"__main__" in packed
    return has_code


def _group_aliases(ordered: Iterable[Comparison]) -> list[list[Comparison]]:
    """Put the variables together that must get the same copy of an object."""
    groups: dict[int | Variable, list[Comparison]] = {}
    for known in ordered:
        key = id(known.value) if _is_copied(known) else known.variable
        groups.setdefault(key, []).append(known)
    return list(groups.values())


def _is_copied(known: Comparison) -> bool:
    """Return whether loading a variable's pickle makes a new object whose identity matters."""
    if type(known.value) in IMMUTABLE:
        return False
    if known.summary.kind or known.summary.home:  # it is the object's home, or refers to that
        return False
    return known.is_changed or is_data(known.value)


def _order_changes(
    comparisons: Mapping[Variable, Comparison], offers: Collection[Variable]
) -> list[Comparison]:
    """Return the changed and offered variables and those that refer to them, each after the homes that it refers to."""
    travels: dict[Variable, bool] = {}
    ordered = []

    def visit(variable: Variable) -> bool:
        if variable in travels:
            return travels[variable]
        known = comparisons.get(variable)
        if known is None:
            return False
        travels[variable] = False  # for cycles
        travelling_homes = [home for home in sorted(known.targets) if visit(home)]
        if known.is_changed or travelling_homes or variable in offers:
            travels[variable] = True
            ordered.append(known)
        return travels[variable]

    for variable, known in comparisons.items():
        if known.is_changed or known.targets or variable in offers:
            visit(variable)
    return ordered
