"""Offers: variables that a worker takes from the submitter only where its own import has computed something else.

The submitter makes an offer where it cannot know that: see `submitter/module_state.py`. An offer is an ordinary change
with a trailer.
"""

import marshal
from typing import Any, NamedTuple

from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.module_digests import Summary, list_fields
from zlb.calls.program.common.module_variables import OFFERED, Keys, Variable, read_place

_LENGTH_BYTES = 4


class Offer(NamedTuple):
    """The trailer of an offered variable, by which a worker decides whether it needs the value."""

    is_changed: bool
    """Whether the submitter has changed other fields than `digests` lists, which the worker must take."""
    kind: str
    """See `Summary.kind`."""
    digests: dict[Keys, bytes]
    """Of the value and its fields, each before its own fields."""

    def pack(self) -> bytes:
        packed = marshal.dumps(tuple(self), 2)  # later versions differ with reference counts
        return packed + len(packed).to_bytes(_LENGTH_BYTES) + OFFERED

    @classmethod
    def unpack(cls, change: bytes) -> Offer:
        return cls(*marshal.loads(change[_find_trailer(change)]))

    def is_needed(self, variable: Variable) -> bool:
        own = import_records.find_variable(variable)
        return self.is_changed or own is None or own.digest != self.digests.get(())

    def is_in_place(self, variable: Variable) -> bool:
        own = import_records.find_variable(variable)
        return bool(own and own.kind and own.kind == self.kind)

    def keep_equal_fields(self, variable: Variable, value: Any) -> None:
        """Put the worker's own fields into the submitter's value where they are equal. Others may hold them too."""
        self._keep_equal(variable, (), import_records.find_variable(variable), value)

    def _keep_equal(self, variable: Variable, keys: Keys, own: Summary | None, value: Any) -> None:
        fields: Any = list_fields(value)
        if own is None or own.fields is None or fields is None:
            return
        for key in own.fields.keys() & fields.keys():
            path = (*keys, key)
            if own.fields[key].digest == self.digests.get(path):
                fields[key] = read_place(((variable,), path), fields[key])
            elif any(other[:-1] == path for other in self.digests):
                self._keep_equal(variable, path, own.fields[key], fields[key])


def _find_trailer(change: bytes) -> slice:
    end = change.rindex(OFFERED) - _LENGTH_BYTES
    length = int.from_bytes(change[end : end + _LENGTH_BYTES])
    return slice(end - length, end)
