"""Chooses when a worker asks for leases, for how many, and of which job first.

It holds one lease for each slot and one in advance, or several if they are short, whatever the number of jobs. Of the
most urgent jobs it asks the one that it holds the fewest leases of. It may begin a few more jobs than it has room for,
so that none waits for the end of another's leases.

A peer that subleases to thousands of slots would need thousands of leases. Instead it presents several slots as one
faster slot (`HeldJob.width`): it claims fewer, and divides the busy time in its reports. A coordinator of any release
then grants it few, large leases. The price is that a lease's samples are spread over more subworkers.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from zlb.core.config import WorkerConfig
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import LEASES_AHEAD_MAX, LEASES_PER_MESSAGE_MAX, MS, SECOND, SLOTS_MAX
from zlb.core.node import Core
from zlb.protocols.search.worker.held_leases import HeldJob, PendingMessage
from zlb.protocols.search.worker.work_queue import WorkQueue
from zlb.wire.messages import TaskReport, TaskRequest

AHEAD_NS = 100 * MS
"""Work held ahead of each slot where leases are shorter than that: several are prefetched then. Longer: fewer, larger
messages; more work in the hands of one worker."""
RETRY_NS_MIN = 200 * MS
RETRY_NS_MAX = 2 * SECOND
"""The wait for an answer to a request or report before it is sent again. It starts at twice the time that the last
answer took, and doubles. With a fixed start, retries would keep a coordinator overloaded once it had fallen behind."""
PRESENTED_SLOTS_MAX = 256
"""Slots of subworkers that a peer presents to its coordinator. This bounds its leases, and so each pass over them."""
AT_ONCE = 4
"""Jobs that are worked on at the same time, even if there is no room for their leases."""


class LeaseRequester(Core):
    """The part of a worker that asks for leases.

    `find_rate` returns a job's integers a second and slot. `count_slots_below` tells how many slots of other peers work
    for a job through us.
    """

    def __init__(
        self,
        incarnation: int,
        config: WorkerConfig,
        queue: WorkQueue,
        find_rate: Callable[[HeldJob], float],
        sequence: Iterator[int],
        count_slots_below: Callable[[JobId], int],
    ) -> None:
        super().__init__()
        self.incarnation = incarnation
        self.config: Final = config
        """For its times. The queue has the present number of slots."""
        self.find_rate = find_rate
        self._sequence = sequence
        self._count_slots_below = count_slots_below
        self._queue = queue
        self._ahead = 1
        """Leases held in advance for each slot."""

    @property
    def slots(self) -> int:
        """The own slots that need leases."""
        return self._queue.slots

    def choose_jobs(self, jobs: Iterable[HeldJob]) -> Iterator[tuple[HeldJob, int]]:
        """Yield the jobs to ask for leases, and for how many: as many as there is room for."""
        jobs = list(jobs)
        slots = self.slots + sum(self._present_slots_below(job) for job in jobs)
        unfinished = {job.id: job.unfinished for job in jobs}  # each takes a pass over the leases
        room = (1 + self._ahead) * slots - sum(unfinished.values())
        for job in jobs:  # a coordinator that had to be asked twice does not keep us from asking others
            if job.request is not None and not job.request.is_repeated:
                room -= job.request.message.want
        room = min(room, LEASES_PER_MESSAGE_MAX)
        wanted = [job for job in jobs if job.may_ask]
        top_priority = max((job.priority for job in wanted), default=0)
        wanted = [job for job in wanted if job.priority == top_priority]
        wanted.sort(key=lambda job: unfinished[job.id])  # stable: of equal ones, the oldest comes first
        begun = sum(unfinished[job.id] > 0 or job.request is not None for job in jobs)
        for place, job in enumerate(wanted):
            jobs_left = len(wanted) - place
            want = -(-room // jobs_left)  # an equal share, rounded up
            held = unfinished[job.id]
            if want <= 0 and not held and begun < AT_ONCE:
                want = min(max(self.slots, 1), LEASES_PER_MESSAGE_MAX)
            if want <= 0:
                return
            if room < self.count_batch(job) and held > self.slots:
                continue  # it has enough work until there is room for a whole batch
            if not held:
                begun += 1
            room -= want
            yield job, want

    def count_batch(self, job: HeldJob) -> int:
        """Return how many leases should share a request and a report: a peer that subleases may serve many others."""
        return max(1, self.slots // 2) if job.ancestors else 1

    def ask(self, now: int, job: HeldJob, want: int, team: tuple[NodeId, ...] = ()) -> None:
        """Ask for `want` leases of a job, which `team` could search."""
        job.width = self._find_width(job)
        slots = min(-(-self.slots // job.width) + self._present_slots_below(job), SLOTS_MAX)
        rate = self.find_rate(job)
        knows = job.spec is not None
        request = TaskRequest(
            job.id,
            self.incarnation,
            next(self._sequence),
            want,
            rate,
            knows,
            job.epoch,
            max(slots, 1),
            job.rtt_ns,
            team,
            only_spec=self._queue.halted and not team,
        )
        job.request = self.send_until_answered(now, job, request)

    def _find_width(self, job: HeldJob) -> int:
        return max(1, -(-self._count_slots_below(job.id) // PRESENTED_SLOTS_MAX))

    def _present_slots_below(self, job: HeldJob) -> int:
        return -(-self._count_slots_below(job.id) // self._find_width(job))

    def look_ahead(self, jobs: Iterable[HeldJob]) -> None:
        """Choose how many leases to hold in advance: `AHEAD_NS` of work, or one.

        The `jobs` share the room, so the one with the longest leases decides. Otherwise it would fill the room that was
        meant for short ones, and hoard minutes of work.

        At most twice as many as before: a single short lease says little about the next.
        """
        lasts_ns = max(self._estimate_newest_ns(job) for job in jobs if job.leases)
        fitting = int(AHEAD_NS / max(lasts_ns, 1.0))
        self._ahead = max(1, min(LEASES_AHEAD_MAX, 2 * self._ahead, fitting))

    def _estimate_newest_ns(self, job: HeldJob) -> float:
        start, stop = next(reversed(job.leases.values())).span
        return (stop - start) * SECOND / (self.find_rate(job) or 1.0)

    def is_worth_asking(self, unfinished: int) -> bool:
        """Whether to ask now: for long leases one by one, for short ones when half of those in advance are gone."""
        if self._ahead == 1:
            return True
        prefetched = unfinished - self.slots
        return 2 * prefetched <= self._ahead * self.slots

    def send_until_answered[M: (TaskRequest, TaskReport)](
        self, now: int, job: HeldJob, message: M
    ) -> PendingMessage[M]:
        """Send a message, and return what is needed to repeat it."""
        self._send(job.coordinator, message)
        wait_ns = min(max(2 * job.answer_ns, RETRY_NS_MIN), RETRY_NS_MAX)
        return PendingMessage(message, now, now + wait_ns, wait_ns)
