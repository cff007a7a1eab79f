"""How much of each of a machine's GPUs is taken.

An *amount* of GPUs is an integer, so that shares add up exactly. It is either part of one device, or whole devices.
"""

import re
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import islice

from zlb.core.limits import DEVICES_MAX

WHOLE_DEVICE = 10_000
SHARE_MIN = 0.01
GPUS_TAKEN = "its GPUs are in use by another run or peer of the same account"
CPU = "cpu"
NOT_ON_DEVICES = (
    "runs on the CPU: devices search only ranges, with the built-in hashes and with @zlb.kernel functions"
)


def read_hash_on(text: str) -> list[str]:
    """Return the words of the option `hash_on`, or raise `ValueError`. Whether the devices exist is not checked."""
    words = list(dict.fromkeys(word.strip().lower() for word in text.split(",")))
    for word in words:
        if not re.fullmatch("cpu|gpu|all|(cuda|opencl):[0-9]+", word):
            raise ValueError(f"unknown device {word[:40]!a}; choose from cpu, gpu, all, cuda:N and opencl:N")
    return words


def read_gpus(gpus: object) -> float:
    """Return the option `gpus`, or raise `ValueError`."""
    try:
        is_valid = SHARE_MIN <= gpus < 1 or gpus in range(DEVICES_MAX + 1)  # type: ignore[operator]
    except TypeError:
        is_valid = False
    if not is_valid:
        rule = f"a whole number up to {DEVICES_MAX}, or a share of one device from {SHARE_MIN} to 1"
        raise ValueError(f"gpus must be {rule}, not {gpus!r}")
    return float(gpus)  # type: ignore[arg-type]


def to_amount(gpus: float) -> int:
    """It rounds down, so that three calls with `gpus=1/3` fit one device."""
    return int(gpus * WHOLE_DEVICE)


def find_share(amount: int) -> int:
    """Return how much of each of its devices an amount takes."""
    return min(amount, WHOLE_DEVICE)


def _count_devices(amount: int) -> int:
    return -(-amount // WHOLE_DEVICE)


class DeviceAccount:
    """How much of each device the calls of one peer or local grid have taken."""

    def __init__(self, names: Iterable[str] = (), is_available: Callable[[str], bool] | None = None) -> None:
        self.used = dict.fromkeys(names, 0)
        self.is_available = is_available
        """False while another process of the user has the device. None if only this account hands them out."""
        self._last_users: dict[str, Hashable] = {}
        """By device: the run whose idle worker may still have a model on it."""

    def copy(self) -> DeviceAccount:
        account = DeviceAccount(is_available=self.is_available)
        account.used = self.used.copy()
        return account

    def choose(self, amount: int, user: Hashable = None) -> tuple[str, ...]:
        """Return the devices for an amount; none if it does not fit now. Shares are packed, to keep devices whole.

        Among equals, `user` gets those that it had last, or else those that nobody had.
        """

        def rank(name: str) -> tuple[int, bool, bool]:
            return -self.used[name], self._last_users.get(name) != user, name in self._last_users

        fitting = self._list_fitting(amount)
        if user is not None:
            fitting.sort(key=rank)
        count = _count_devices(amount)
        available = fitting if self.is_available is None else filter(self.is_available, fitting)
        chosen = set(islice(available, count))
        if len(chosen) < count:
            return ()
        return tuple(name for name in self.used if name in chosen)

    def note_user(self, devices: Sequence[str], user: Hashable) -> None:
        self._last_users |= dict.fromkeys(devices, user)

    def forget_user(self, user: Hashable) -> None:
        self._last_users = {name: other for name, other in self._last_users.items() if other != user}

    def is_taken_elsewhere(self, amount: int) -> bool:
        """Return whether only other processes keep an amount from fitting."""
        return len(self._list_fitting(amount)) >= _count_devices(amount) and not self.choose(amount)

    def explain_misfit(self, amount: int) -> str:
        """Return why an amount never fits, although there are that many devices."""
        if len(self._list_suitable(amount)) >= _count_devices(amount):
            return ""
        return f"gpus={amount / WHOLE_DEVICE:g} needs whole GPUs, because a process can use only one MIG instance"

    def _list_suitable(self, amount: int) -> list[str]:
        return [name for name in self.used if amount <= WHOLE_DEVICE or not name.startswith("MIG-")]

    def _list_fitting(self, amount: int) -> list[str]:
        room_needed = find_share(amount)
        fitting = [
            name for name in self._list_suitable(amount) if self.used[name] + room_needed <= WHOLE_DEVICE
        ]
        return sorted(fitting, key=self.used.__getitem__, reverse=True)

    def add(self, devices: Sequence[str], amount: int, sign: int = 1) -> None:
        for name in devices:
            self.used[name] += sign * find_share(amount)
