"""The stores and reads of one integer of a kernel, as the analysis follows them."""

from collections.abc import Hashable
from dataclasses import dataclass, field

from zlb.kernels.state.inspection import is_buffer
from zlb.kernels.state.reach import Reach
from zlb.kernels.state.values import ANY_KEY, NOTHING, Existing, Made, Origin, Place, Value, join, may_be_same


@dataclass(eq=False)
class Setup:
    """A block that builds a table on first use: see `first_use.py`."""

    places: set[Place] = field(default_factory=set)
    """Those to which it stores."""
    is_disproved: bool = False


class KernelMemory:
    """All that a kernel may store anywhere, and what the present integer is sure to have stored so far."""

    def __init__(self) -> None:
        self.reach = Reach()
        self.stored: frozenset[Place] = frozenset()
        """On every path to the present statement. What such a place held before does not matter."""
        self.has_grown = False
        """Set when something new is learned, so that earlier statements must be followed again."""
        self._written: dict[Place, Value] = {}
        """The places of existing objects."""
        self._writers: set[tuple[Place, Setup | None]] = set()
        """Those places again, each with the block that stores there. None is the rest of the kernel."""
        self.setup: Setup | None = None
        """The one that the present statement is part of."""
        self._made: dict[Made, dict[Hashable, Value]] = {}
        """The contents of the kernel's own objects, by key."""
        self._asked_keys: dict[Existing | Made, Value] = {}
        """The keys that a `defaultdict` may have gained by being read. They do not change what its items are."""
        self.is_in_cache = False
        """Whether the present statement runs only to fill a `functools.cache`."""
        self._kept: dict[Made, Place] = {}
        """The kernel's own objects that outlast an integer, each with the cache or the variable that holds it."""

    def grow[K](self, values: dict[K, Value], key: K, value: Value) -> None:
        joined = join([values.get(key, NOTHING), value])
        self.has_grown |= values.get(key) != joined
        values[key] = joined

    def write(self, place: Place, value: Value, is_sure: bool = False) -> None:
        """If it `is_sure`, this replaces what the place held: with `ANY_KEY`, all that its owner held."""
        if isinstance(place.owner, Made):
            value = value.depending_on(self._find_keeper(place.owner))
            self.grow(self._made.setdefault(place.owner, {}), place.key, value)
            return
        if self.is_in_cache:
            return
        self.grow(self._written, place, value)
        self.has_grown |= (place, self.setup) not in self._writers
        self._writers.add((place, self.setup))
        if self.setup:
            self.setup.places.add(place)
        if is_sure and not place.owner.is_deep:
            self.stored |= {place}

    def add_key(self, owner: Existing | Made, key: Value) -> None:
        """Note that a `defaultdict` is asked for a key."""
        if self.is_in_cache:
            return
        if isinstance(owner, Made):
            key = key.depending_on(self._find_keeper(owner))
        self.grow(self._asked_keys, owner, key)

    def read_keys(self, whole: Existing | Made) -> Value:
        """Return what decides which keys the instances of `defaultdict` in `whole` have."""
        if isinstance(whole, Made):
            return self._asked_keys.get(whole, NOTHING)
        found = NOTHING
        for owner, keys in self._asked_keys.items():
            if isinstance(owner, Existing) and self._may_show_keys(whole, owner):
                place = Place(owner, ANY_KEY)
                found = found.depending_on(keys, NOTHING if self.is_stored(place) else Value.left_in(place))
        return found

    def _may_show_keys(self, whole: Existing, owner: Existing) -> bool:
        """The members of a `defaultdict` are described by its address too, but do not show its keys."""
        if whole.address == owner.address:
            return owner.is_deep or not whole.is_deep
        return self.reach.holds(whole, owner) or (owner.is_deep and self.reach.holds(owner, whole))

    def _find_keeper(self, made: Made) -> Value:
        """Return a dependence on what keeps an object for later integers, unless the object is still being built."""
        keeper = self._kept.get(made)
        if keeper is None or self.is_in_cache or (self.setup and keeper in self.setup.places):
            return NOTHING
        return Value.left_in(keeper)

    def is_only_writer(self, setup: Setup) -> bool:
        others = (place for place, writer in self._writers if writer is not setup)
        return not any(self._may_overlap(place, other) for other in others for place in setup.places)

    def keep_written(self, setup: Setup) -> None:
        for place in setup.places:
            self.keep(self._written[place], place)

    def keep(self, value: Value, cache: Place) -> None:
        """Note that later integers get the very objects in `value`, and all that these hold."""
        origins = list(value.origins)
        seen = set(origins)
        for origin in origins:  # which grows
            if isinstance(origin, Made):
                self.has_grown |= origin not in self._kept
                self._kept.setdefault(origin, cache)
                members = self.read(Place(origin, ANY_KEY)).origins - seen
                origins += members
                seen |= members

    def is_kept(self, made: Made) -> bool:
        return made in self._kept

    def is_stored(self, place: Place) -> bool:
        return place in self.stored or Place(place.owner, ANY_KEY) in self.stored

    def read(self, place: Place) -> Value:
        """Return what the kernel may have stored there. It depends on the stores of earlier integers."""
        owner, key = place
        if isinstance(owner, Made):
            contents = self._made.get(owner, {})
            return join(value for other, value in contents.items() if may_be_same(key, other))
        found = [one for one in self._written if self._may_overlap(place, one)]
        value = join(self._written[one] for one in found)
        if key != ANY_KEY and self.is_stored(place):
            return value
        sources = frozenset(one for one in found if not self.is_stored(one))
        if sources and self.setup:
            self.setup.is_disproved = True
        return value.depending_on(Value(sources=sources))

    def read_whole(self, value: Value) -> Value:
        """Return a number or a text that is computed from all that `value` holds."""
        parts = [value]
        seen = set[Origin]()
        for part in parts:  # which grows
            for origin in part.origins - seen:
                seen.add(origin)
                if isinstance(origin, Existing | Made):
                    parts.append(self.read_keys(origin))
                if isinstance(origin, Made):
                    parts.append(self.read(Place(origin, ANY_KEY)))
                elif isinstance(origin, Existing):
                    whole = Existing.of(origin.value, origin.name, is_deep=True)
                    parts.append(self.read(Place(whole, ANY_KEY)))
        return Value.of(None).depending_on(*parts)

    def _may_overlap(self, read: Place, written: Place) -> bool:
        first, second = read.owner, written.owner
        assert isinstance(first, Existing) and isinstance(second, Existing)
        if first.address != second.address and is_buffer(first.value) and is_buffer(second.value):
            return self.reach.holds(first, second)  # two views number their items differently
        if not may_be_same(read.key, written.key):
            return False
        if first.address == second.address:
            return True
        if first.is_deep and self.reach.holds(first, second):
            return True
        return second.is_deep and self.reach.holds(second, first)
