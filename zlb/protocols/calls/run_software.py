"""How a peer gets a run's software from the submitter, before any batch of that run takes a slot.

```
 submitter                                   peer
    ├─────────────── RunSetup ──────────────►│  its driver begins to prepare, in a thread
    │◄───────────── SoftwareWanted ──────────┤  for each file that it cannot find elsewhere
    ├── the blob, and SoftwareSupplied ─────►│  the blob travels like a project's files
    │◄───────────── SoftwareReport ──────────┤  "ready" or "failed": the batches go on, to start or to fail
```

These items use the run's channel, so they survive a lost link. After a restart of either side, a new run asks again,
and the store has what had arrived. A preparation goes on if its batches move to other peers, because more may follow.
"""

from collections import deque
from collections.abc import Container

from zlb.core import limits
from zlb.core.software import Platform, Wanted
from zlb.core.timers import NEVER
from zlb.protocols.calls.channel import BlobData
from zlb.wire.call_messages import SoftwareSupplied

NOT_FOR_VOLUNTEERS = "volunteers get none of the files that you have installed"
TOO_MANY_REQUESTS = "it has asked for more software than any run has"


class HostedSoftware:
    """The software of one session on a peer. `HostedSession` updates the public fields directly."""

    def __init__(self) -> None:
        self.has_begun = False
        """Whether the driver has been told to prepare it, which happens at most once."""
        self.preparing_since = NEVER
        """NEVER unless batches have to wait for the driver."""
        self.arriving: deque[SoftwareSupplied] = deque()
        """The answers that the driver has not been given yet."""

    def take_arrived(self, blobs: Container[int]) -> list[SoftwareSupplied]:
        """Return the next answers that are complete, given the blobs that are here."""
        arrived = []
        while self.arriving:
            blob = self.arriving[0].blob
            if blob and blob not in blobs:
                break
            arrived.append(self.arriving.popleft())
        return arrived


class SoftwareRequests:
    """What one peer has asked of the submitter."""

    def __init__(self) -> None:
        self.unanswered: set[Wanted] = set()
        self.blobs: dict[int, BlobData] = {}
        """Those of the answers. The peer needs them even while it has no batch."""
        self._count = 0
        self._platforms: set[Platform] = set()

    def admit(self, wanted: Wanted, is_volunteer: bool) -> SoftwareSupplied | None:
        """Note a request for the driver to answer, or return its refusal."""
        self._count += 1
        if self._count > limits.SOFTWARE_REQUESTS_MAX or not self._admit_platform(wanted.platform):
            return SoftwareSupplied(wanted, reason=TOO_MANY_REQUESTS, is_fatal=True)
        if is_volunteer:
            return SoftwareSupplied(wanted, reason=NOT_FOR_VOLUNTEERS)
        self.unanswered.add(wanted)
        return None

    def _admit_platform(self, platform: Platform | None) -> bool:
        if platform is not None:
            self._platforms.add(platform)
        return len(self._platforms) <= limits.SOFTWARE_PLATFORMS_MAX
