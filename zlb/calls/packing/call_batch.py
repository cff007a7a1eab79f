"""Calls of one Python function that go to a worker process together, and how they ended."""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import astuple

from zlb.calls.packing.log_lines import LogReader
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction, flatten_function
from zlb.core.capacity import Needs
from zlb.core.limits import JOURNAL_TEXT_BYTES_MAX
from zlb.store.blobs import Blob
from zlb.wire.call_batches import Died, Finished, NotRun, Recalled, RunSetup

if TYPE_CHECKING:
    from zlb.calls.packing.volunteer_results import DataResults
    from zlb.protocols.calls.attempts import History
    from zlb.protocols.calls.call_attempt import Eligibility

OUTPUT_KEPT = 64 * 1024
"""The last bytes of a batch's output are kept with it."""
_log_reader = LogReader()


class Program(NamedTuple):
    """A run's set-up, and the blobs that it names, by id."""

    setup: RunSetup
    blobs: dict[int, Blob]
    releases: int = 0
    """In the submitter: `ModuleWatcher.releases` when its settings were made."""
    variables: bytes = b""
    """In the submitter: what its owner's machines get as `RunSetup.variables`."""


class Returned(NamedTuple):
    """A worker has answered. See `unpack_results`, and `wire.call_batches.Finished` for the flags."""

    results: bytes | Blob
    busy_ns: int
    interrupted: bool
    load_failed: bool = False
    import_failed: bool = False
    done: int = 0
    failed: int = 0
    last_error: str = ""
    store_failed: bool = False
    peak_bytes: int = 0
    decline_reason: int = 0

    @classmethod
    def from_message(cls, finished: Finished, results: bytes | Blob) -> Returned:
        return cls(results, *astuple(finished)[1:])

    def to_message(self) -> Finished:
        """It only names results that are a blob."""
        results = self.results
        return Finished(results if isinstance(results, bytes) else results.id, *self[1:])


assert Returned._fields == Finished.__struct_fields__, "the conversions go by position, which is faster"

BatchEnd = Returned | Died | NotRun | Recalled
INTERRUPTED_END = Returned(b"", 0, interrupted=True)
NONE_ELIGIBLE = NotRun("no machine is eligible")
"""The end of a verified batch that no peer may run: see `Eligibility`."""
NO_PROGRAM = Program(RunSetup(), {})


class BatchTerms:
    """What the maker of a batch may ask for. It sets these before a runner gets the batch, and they never change.

    They are class attributes, so that a plain `submit` pays for none of them.
    """

    calls = 1
    files: tuple[Blob, ...] = ()
    """See `wire.call_messages.CallBatch.files`."""
    own_paths: Mapping[int, str] = MappingProxyType({})
    """For local workers. See `FileSnapshot.own_paths`."""
    backlog = 0
    """About how many calls waited behind it when it left the queue."""
    cores = 0
    """The slots that its only call has asked for; 0 if it has not."""
    gpus = 0
    labels: tuple[str, ...] = ()
    """See `Needs` for these two."""
    measures_memory = False
    name = ""
    """Of its function."""
    history: History = ()
    retries_left = 0
    may_move = False
    """Whether its calls run again if their machine leaves."""
    may_hold = True
    """Whether its failure may be held back while its peer is compared with others. See `quarantine.py`."""
    wait_s: float | None = None
    """See `Options.wait`."""
    eligibility: Eligibility | None = None
    """Set if its results are verified. Then they are data, from any machine."""
    is_silent = False
    """Whether an earlier attempt has shown the same output already."""
    is_repeated_at_home = False
    """Whether it runs on this machine after all, because a peer lacks one of the user's paths."""
    on_tail: Callable[[int, bytes], None] | None = None
    """Told each new `stdout_tail` (1) or `stderr_tail` (2), under the lock of the worker pool."""


class BatchRecord:
    """What has happened to a batch. Its runner sets these, and they are final when the batch ends."""

    started = False
    """On a peer, this says only that it was sent to a slot that its own program had left free."""
    is_queued = False
    """Whether it belongs to a journal, and no peer has reported its start yet."""
    stopped = False
    """Whether it is to be interrupted."""
    is_lost = False
    """Whether an engine has failed while it had the batch, which may thus have started although it ends as `NotRun`."""
    may_clean_up = True
    """See `RecallBatches`."""
    expired = False
    """Whether its timeout is the reason."""
    is_unrepeatable = False
    """Whether it needs a trusted machine, and none has its labels or resources."""
    where = ""
    """The peer that ran it."""
    output = b""
    stdout_tail = stderr_tail = b""
    """The end of what its command has written so far. That is not in `output`, because it travels with the result."""
    dropped_bytes = 0
    """The size of its results, if this process had no room to receive them."""
    disk_error: OSError | None = None
    """Set too if the reason is a full disk."""
    may_use_own_disk = True
    """False if batches like it write nothing to this machine's disk before their results arrive."""
    devices: tuple[str, ...] = ()
    """Its GPUs, once they are chosen."""
    started_at = ran_ns = 0
    blames_peer = False
    """See `AttemptRecord` for these three. Not every runner knows them."""
    number = ticket = 0
    """Its ids between submitter and peer, and between pool and worker."""
    data: DataResults | None = None
    """The results of a volunteer. `Returned.results`, which would be unpickled, is empty then."""


class Batch(BatchTerms, BatchRecord):
    """One attempt at some calls. `on_end` is called exactly once, from any thread."""

    is_paused = False
    """Whether its job was paused after it had left the queue. It then takes no core that detached jobs share."""
    is_postponed = False
    """Whether a pause has asked for it back. If it ends as `Recalled`, its calls are queued again."""

    def __init__(
        self,
        program: Program,
        function: PackedFunction,
        arguments: PackedArguments,
        on_end: Callable[[Batch, BatchEnd], None],
        memory: int = 0,
        timeout_ns: int = 0,
        cost_ns: int = 0,
    ) -> None:
        self.program = program
        self.function = function
        self.arguments = arguments
        self.on_end = on_end
        """A runner that stands before another may put its own in place meanwhile."""
        self.memory = memory
        self.timeout_ns = timeout_ns
        self.cost_ns = cost_ns
        """The expected run time. If 0, it neither waits behind another batch nor has others behind it."""

    def end(self, how: BatchEnd) -> None:
        self.on_end(self, how)

    @property
    def resources(self) -> Needs:
        """What a machine must have to run it."""
        return Needs(self.cores, self.memory, gpus=self.gpus, labels=self.labels)

    def keep_output(self, data: bytes) -> None:
        self.output = (self.output + _log_reader.to_text(data))[-OUTPUT_KEPT:]

    def quote_last_line(self) -> str:
        """Return the last line of its output in parentheses, to be appended to an error; empty if it has none."""
        last = self.output.decode(errors="replace").strip().rpartition("\n")[2]
        return f" ({last})" if last else ""

    def keep_tail(self, stream: int, tail: bytes) -> None:
        tail = tail[-JOURNAL_TEXT_BYTES_MAX:]  # a sandboxed worker may send anything
        if stream == 1:
            self.stdout_tail = tail
        else:
            stream = 2
            self.stderr_tail = tail
        if self.on_tail:
            self.on_tail(stream, tail)

    def flatten(self) -> tuple[bytes, bytes, tuple[bytes, ...]]:
        """Return the pickled function, the pickled arguments and their buffers, for runners without blobs."""
        buffers = tuple(blob.to_bytes() for blob in self.arguments.buffers)
        function = flatten_function(*map(Blob.to_bytes, self.function.blobs))
        return function, self.arguments.join(), buffers


NextBatch = Callable[[int], Batch | None]
"""`next_batch(0)` returns a batch for a free slot. With a time in ns, it returns only one that may wait in a busy
slot's queue and is expected to take no longer than that."""
OnOutput = Callable[[int, bytes], None]
"""Called with what calls print to stream 1 or 2."""
