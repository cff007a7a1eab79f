"""The account of one machine's slots, memory, GPUs and disk, from which searches, tasks and Python calls acquire.

Each kind of work has an executor that could fill the machine on its own. Fixed shares would leave slots idle, and first
come, first served would let a program with a long queue starve the others. So a free slot goes to the waiting owner
that holds the fewest slots, and among equals to the one that has kept the others waiting least. Nothing is preempted:
a search yields at the end of a slice, a call when it returns.

The account keeps no work. An owner whose `acquire` fails is remembered as waiting, and what it needs is kept free
once it is first in line, so that small requests cannot starve a large one. After `take_change`, the node lets every
owner try again or `withdraw`.

Waking the node between two short pieces of work would leave a slot idle. So an owner that has the machine to itself
may acquire more slots than exist, if its executor runs only `slots` at once and queues the rest.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable
from typing import TYPE_CHECKING, NamedTuple

from zlb.core.devices import WHOLE_DEVICE, DeviceAccount
from zlb.core.labels import describe_missing, match_label
from zlb.core.limits import MS, SECOND

if TYPE_CHECKING:
    from zlb.core.disk_room import DiskAccount

SLOTS_TAKEN = "its slots are busy with other programs"
UNLIMITED_BYTES = 1 << 60
DEBT_NS_MAX = 10 * SECOND
"""After a long call, its owner lets others go first for at most this much slot time."""
TURN_NS_MIN = MS
"""What a turn counts at least, also one whose duration is unknown."""


class Needs(NamedTuple):
    """What one piece of work occupies while it runs."""

    slots: int = 1
    memory: int = 0
    level: int = 0
    """How deeply its submitter is nested in calls. Each level has a whole machine's slots and memory, because the outer
    calls hold theirs while they wait."""
    is_brief: bool = False
    """It ends within a slice, so it may use slots that are kept for a request that cannot start yet anyway."""
    gpus: int = 0
    """An amount: see `devices.py`. All levels share the devices."""
    labels: tuple[str, ...] = ()
    """The machine must match all of these: see `labels.py`. They are not used up."""
    devices: tuple[str, ...] = ()
    """Those that `gpus` stands for. Choose them with `DeviceAccount.choose` just before `acquire`."""


ONE_SLOT = Needs()


def explain_misfit(needs: Needs, slots: int, memory: int, gpus: int = 0, labels: Collection[str] = ()) -> str:
    """Return why a machine of that size can never run this; empty if it can."""
    if needs.slots > slots:
        return f"cores={needs.slots} exceeds the number of its slots ({slots})"
    if needs.memory > memory:
        return f"memory={needs.memory:,} exceeds its memory ({memory:,} bytes)"
    if needs.gpus > gpus * WHOLE_DEVICE:
        return f"gpus={needs.gpus / WHOLE_DEVICE:g} exceeds the number of GPUs that it offers ({gpus})"
    for label in needs.labels:
        if not match_label(label, labels):
            return describe_missing(label)
    return ""


class _Level:
    """The resources that are held and awaited at one level of nesting."""

    def __init__(self) -> None:
        self.slots = self.memory = self.brief_slots = 0
        """Acquired by all owners together."""
        self.held: dict[Hashable, int] = {}
        """Slots by owner."""
        self.waiting: dict[Hashable, Needs] = {}
        """In the order of arrival."""
        self.debts_ns: dict[Hashable, int] = {}
        """The slot time that an owner has used while others waited, beyond what they have used."""

    def has_rival(self, owner: Hashable) -> bool:
        return len(self.waiting) > (owner in self.waiting)

    def rank(self, owner: Hashable) -> tuple[int, int]:
        return self.held.get(owner, 0), self.debts_ns.get(owner, 0)

    def add(self, owner: Hashable, needs: Needs, sign: int) -> None:
        slots = sign * needs.slots
        self.slots += slots
        if needs.memory:
            self.memory += sign * needs.memory
        if needs.is_brief:
            self.brief_slots += slots
        if held := self.held.pop(owner, 0) + slots:
            self.held[owner] = held

    def charge(self, owner: Hashable, used_ns: int) -> None:
        debts = self.debts_ns
        debts[owner] = debts.get(owner, 0) + max(used_ns, TURN_NS_MIN)
        least = min(debts.get(other, 0) for other in (owner, *self.waiting))
        self.debts_ns = {
            other: min(debt - least, DEBT_NS_MAX) for other, debt in debts.items() if debt > least
        }


class Capacity:
    """An account of `slots` slots and `memory` bytes.

    An owner is any hashable value, and waits for one thing per level at a time.
    """

    def __init__(
        self,
        slots: int,
        memory: int = UNLIMITED_BYTES,
        gpus: Iterable[str] = (),
        labels: tuple[str, ...] = (),
    ) -> None:
        self.slots = slots
        self.memory = memory
        self.devices = DeviceAccount(gpus)
        self.labels = labels
        self.disk: DiskAccount | None = None
        """A peer's driver sets it. Calls reserve there first, because their files arrive before they need a slot."""
        self.has_changed = False
        """Whether a waiting owner may now succeed, or a new one has begun to wait."""
        self._levels: defaultdict[int, _Level] = defaultdict(_Level)

    @property
    def busy_slots(self) -> int:
        """The slots in use. Only nested work makes them exceed `slots`."""
        return sum(min(level.slots, self.slots) for level in self._levels.values())

    @property
    def unreserved_memory(self) -> int:
        """The bytes that caches may use. They must shrink when work reserves these. For any thread."""
        return max(0, self.memory - sum(level.memory for level in list(self._levels.values())))

    def explain_misfit(self, needs: Needs) -> str:
        why = explain_misfit(needs, self.slots, self.memory, len(self.devices.used), self.labels)
        return why or self.devices.explain_misfit(needs.gpus)

    def acquire(self, owner: Hashable, needs: Needs, may_queue: bool = False) -> bool:
        """Take what `needs` names, or return False and wait for it.

        `may_queue` promises that the owner's executor starts this work only once it runs fewer than `slots` pieces.
        """
        level = self._levels[needs.level]
        slots = self.slots - level.slots
        memory = self.memory - level.memory
        if level.waiting and level.has_rival(owner):
            may_queue = False
            for wanted in self._list_ahead(level, owner):
                if wanted.gpus and not self.devices.choose(wanted.gpus):
                    continue  # its slots would be idle until a device is free
                if not needs.is_brief or self._fits_soon(level, wanted):
                    slots = slots - wanted.slots
                    memory = memory - wanted.memory
        fits = needs.slots <= slots and needs.memory <= max(memory, 0)
        if needs.gpus:
            fits = fits and self._may_take_devices(level, owner, needs)
        if not (fits or (may_queue and level.held.get(owner) == level.slots)):
            self.has_changed |= level.waiting.get(owner) != needs
            level.waiting[owner] = needs
            return False
        level.add(owner, needs, 1)
        if needs.gpus:
            self.devices.add(needs.devices, needs.gpus)
            self.devices.note_user(needs.devices, owner)
            self.has_changed = True  # searches have to leave the device
        if level.waiting:
            self.withdraw(owner, needs.level)
        return True

    def release(self, owner: Hashable, needs: Needs, busy_ns: int = 0) -> None:
        """Give back what was acquired, after it was used for `busy_ns`."""
        level = self._levels[needs.level]
        level.add(owner, needs, -1)
        if needs.gpus:
            self.devices.add(needs.devices, needs.gpus, -1)
            self.has_changed = True  # also for other levels
        if level.waiting:
            self.has_changed = True
            if level.has_rival(owner):
                level.charge(owner, busy_ns * needs.slots)

    def withdraw(self, owner: Hashable, level: int = 0) -> None:
        """Stop waiting."""
        waiting = self._levels[level].waiting
        if waiting.pop(owner, None) and waiting:
            self.has_changed = True

    def forget(self, owner: Hashable) -> None:
        """Drop an owner that has released everything, and will not return."""
        self.devices.forget_user(owner)
        for number, level in self._levels.items():
            self.withdraw(owner, number)
            level.debts_ns.pop(owner, None)

    def take_change(self) -> bool:
        has_changed, self.has_changed = self.has_changed, False
        return has_changed

    def should_unqueue(self, owner: Hashable, level: int) -> bool:
        """Return whether others now wait behind work that this owner has queued beyond the slots."""
        account = self._levels[level]
        return account.held.get(owner, 0) > self.slots and account.has_rival(owner)

    def has_free(self, needs: Needs) -> bool:
        level = self._levels[needs.level]
        if needs.gpus and not self.devices.choose(needs.gpus):
            return False
        return level.slots + needs.slots <= self.slots and level.memory + needs.memory <= self.memory

    def has_slot_soon(self) -> bool:
        """Return whether a slot is free, or has only brief work."""
        return self._fits_soon(self._levels[0], ONE_SLOT)

    def is_shared(self, owner: Hashable, level: int) -> bool:
        """Return whether other owners hold slots."""
        account = self._levels[level]
        return account.slots > account.held.get(owner, 0)

    def _list_ahead(self, level: _Level, owner: Hashable) -> list[Needs]:
        """Return the needs of the owners whose turn comes before this one's."""
        line = sorted(dict.fromkeys((*level.waiting, owner)), key=level.rank)
        return [level.waiting[other] for other in line[: line.index(owner)]]

    def _may_take_devices(self, level: _Level, owner: Hashable, needs: Needs) -> bool:
        """Return whether it has devices, and leaves enough for the owners ahead of it."""
        left = self.devices.copy()
        left.add(needs.devices, needs.gpus)
        for wanted in self._list_ahead(level, owner):
            if wanted.gpus:
                if not (devices := left.choose(wanted.gpus)):
                    return False
                left.add(devices, wanted.gpus)
        return bool(needs.devices)

    def _fits_soon(self, level: _Level, needs: Needs) -> bool:
        """Return whether only brief work is in the way."""
        slots = self.slots - level.slots + level.brief_slots
        return needs.slots <= slots and needs.memory <= self.memory - level.memory
