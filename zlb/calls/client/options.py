"""The options of calls, and the values that each may have."""

import math
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.core.capacity import Needs
from zlb.core.devices import read_gpus, to_amount
from zlb.core.labels import read_wanted_labels
from zlb.core.limits import PRIORITY_DEFAULT, PRIORITY_MAX, SECOND, SLOTS_MAX
from zlb.workspace.parts import OtherParts, ProjectParts

if TYPE_CHECKING:
    from zlb.calls.client.verification import Check
    from zlb.store.blobs import Blob
    from zlb.workspace.moved_in.completion import ReleaseSpare
    from zlb.workspace.outputs.spool import Spool
    from zlb.workspace.outputs.written_files import Written
    from zlb.workspace.undo.recorder import Recorder


class Options(NamedTuple):
    """How calls are run: seconds each may take, tries after the first, 0 to 9 for what runs first, bytes of memory."""

    timeout: float | None = None
    retries: int = 2
    priority: int = PRIORITY_DEFAULT
    memory: int = 0
    verify: str | None = None
    cores: int = 0
    outputs: tuple[str, ...] = ()
    tries: int = 1
    """How often a call runs that raises or times out, for `zlb run`. These do not use up its `retries`."""
    check: Check | None = None
    """What `verify` means for a function on this grid."""
    wait: float | None = None
    """How many seconds a call waits when the peers that suit it are gone. None means `NO_PEER_NS_MAX`."""
    keeps_failed_outputs: bool = False
    """For `zlb run`: a call that raises or times out delivers its files too, but replaces none."""
    spool: Spool | None = None
    """For `zlb run`: where large output goes."""
    measures_memory: bool = False
    """Whether attempts report `AttemptRecord.peak_bytes`, which costs tens of microseconds per batch."""
    hold_files: Callable[[Blob, bool], tuple[Blob, Written]] | None = None
    """For a keeper: takes results with files, and whether the call has failed, in place of `write_outputs`."""
    gpus: float = 0
    labels: tuple[str, ...] = ()
    project_root: str = ""
    """Where the changes that calls make in their copy of a project are applied. Empty without a project."""
    project_parts: OtherParts = ()
    """The same for what the project includes outside its root."""
    open_recorder: Callable[[], Recorder] | None = None
    """For a job: what records the changes to the user's files. Other calls share the program's record."""
    release_spare: ReleaseSpare | None = None
    """Set if calls run in a project: see `ReleaseSpare`."""
    queue_timeout: float | None = None
    """For requests: the seconds from `submit` within which each must start."""
    confirms_volunteers: bool = False
    """For the calls of a search without `verify`: whether a volunteer's answer needs a second machine's."""

    @property
    def project(self) -> ProjectParts | None:
        return ProjectParts(self.project_root, self.project_parts) if self.project_root else None

    def change(self, **given: Any) -> Options:
        """Return these options with those that are given and not None. Raise `ValueError` for what makes no sense."""
        changed = {name: value for name, value in given.items() if value is not None}
        for name in changed.keys() & RULES.keys():
            kind, least, most, what = RULES[name]
            try:
                fits = least <= changed[name] <= most
            except TypeError:  # text, for instance
                fits = False
            if not fits:
                raise ValueError(f"{name} must be {what}, not {changed[name]!r}")
            changed[name] = kind(changed[name])
        if "gpus" in changed:
            changed["gpus"] = read_gpus(changed["gpus"])
        if "labels" in changed:
            changed["labels"] = read_wanted_labels(changed["labels"])
        return self._replace(**changed)

    @property
    def resources(self) -> Needs:
        """What a machine must have to run such a call."""
        return Needs(self.cores, self.memory, gpus=to_amount(self.gpus), labels=self.labels)

    @property
    def timeout_ns(self) -> int:
        """The timeout in ns, 0 if there is none."""
        return 0 if self.timeout is None else max(1, int(self.timeout * SECOND))


DEFAULT_OPTIONS = Options()
RULES: dict[str, tuple[type, float, float, str]] = {
    "timeout": (float, 1 / SECOND, threading.TIMEOUT_MAX, "a number of seconds above 0"),
    "queue_timeout": (float, 1 / SECOND, threading.TIMEOUT_MAX, "a number of seconds above 0"),
    "retries": (int, 0, sys.maxsize, "a number of at least 0"),
    "wait": (float, 0, math.inf, "a number of seconds, at least 0"),
    "priority": (int, 0, PRIORITY_MAX, f"a number from 0 to {PRIORITY_MAX}"),
    "memory": (int, 1, 1 << 50, "a number of bytes above 0"),
    "cores": (int, 1, SLOTS_MAX, f"a number from 1 to {SLOTS_MAX}"),
}
"""What options may be: type, least, most, and in words."""
