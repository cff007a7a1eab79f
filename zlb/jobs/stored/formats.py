"""What a stored map keeps on disk and sends between machines: formats 2 to 4 of a job's folder.

Each record is a MessagePack array. Fields are only appended, with defaults, and no name of a class or field is stored.
"""

import io
import os
import struct
from collections.abc import Iterator
from typing import IO, Any, Literal, cast

import msgpack
import msgspec
from msgspec import Struct

from zlb.calls.client.check_rule import CheckRule
from zlb.calls.program.submitter.worker_reports import Expectations, ExpectedVariable
from zlb.commands.display import RunDisplay
from zlb.core.job_summary import Attempt
from zlb.core.software import Wanted
from zlb.jobs.stored.file_names import PLANS, ROWS
from zlb.maps.checkpoint.result_keys import ResultKey
from zlb.maps.checkpoint.stored_outputs import StoredOutput
from zlb.maps.halting import HaltRule
from zlb.maps.plan import MapPlan
from zlb.maps.work_kind import WorkKind
from zlb.membership.bans import Ban
from zlb.wire.call_batches import RunSetup
from zlb.workspace.parts import OtherParts, ProjectParts

BlobKind = Literal["file", "bundle", "put", "data"]
"""What a blob was in the submitter, which decides how it is held and sent: a file, a bundle of small files, an object
from `put`, or other data."""
SOFTWARE = "software"
"""The key in `StoredPlan.setup_blobs` for the files of `supplied`."""
_LENGTH = struct.Struct(">Q")


class Record(Struct, array_like=True):
    """Base of the records."""


# -- the map, as the machine that runs it has it


class BlobPlace(Struct, array_like=True, frozen=True):
    """Where the bytes of a blob are in the folder."""

    file: str
    offset: int
    size: int
    kind: BlobKind


class StoredItem(Record):
    """An item that has to run."""

    number: int
    text: str
    """For the journal."""
    plain: bytes | None
    """A pickle of its arguments, if they are small built-in values. Otherwise the next three have their pickle."""
    head: tuple[BlobPlace, ...] = ()
    tail: bytes = b""
    buffers: tuple[BlobPlace, ...] = ()
    files: tuple[BlobPlace, ...] = ()
    outputs: tuple[str, ...] = ()


class StoredOptions(Record):
    """The fields of `Options` that apply where the map runs."""

    timeout: float | None
    retries: int
    priority: int
    memory: int
    cores: int
    tries: int
    wait: float | None
    keeps_failed_outputs: bool
    gpus: float
    labels: tuple[str, ...]
    project_root: str = ""
    project_parts: OtherParts = ()


class RunRules(Record):
    """What else the runner needs to know of the submitter's grid and map."""

    endpoints: tuple[str, ...] | None = None
    """None stands for the keeper's grid, and an empty tuple for the keeper's own cores."""
    workers_max: int | None = None
    uses_volunteers: bool = False
    banned: tuple[str, ...] = ()
    copies: int = 1
    spot_share: float = 0.0
    """These two are a `CheckRule`."""
    chunksize: int = 1
    halt: HaltRule | None = None
    report_address: str = ""
    early_settings: dict[str, ExpectedVariable] = {}
    """These two are for `KeeperReports`."""
    embeds_files: bool = False
    """Whether the submitter reads `KeptResults.embedded`."""
    keeps_retried: bool = False
    """Whether the submitter reads `KeptResults.is_retried`."""
    numbers_slots: bool = False
    withheld: tuple[str, ...] = ()
    """Of the `CheckRule`."""
    cluster: str = ""
    trackers: tuple[str, ...] = ()
    """For a held search: the id of its trackers' cluster, and their endpoints as far as those hold on the keeper."""
    lends: bool = False
    """For a held search: whether browsers may get its compiled kernel."""
    trusted_suffice: bool = False
    """Of the `CheckRule`."""
    confirms_tabs: bool = False
    """For a held search: whether a tab's answer needs a second machine's."""

    @classmethod
    def describe(cls, plan: MapPlan, uses_volunteers: bool, check: CheckRule) -> RunRules:
        return cls(
            workers_max=plan.limit,
            uses_volunteers=uses_volunteers,
            copies=check.copies,
            spot_share=check.share,
            chunksize=plan.chunksize,
            halt=plan.halt,
            keeps_retried=True,
            numbers_slots=plan.numbers_slots,
            withheld=check.withheld,
            trusted_suffice=check.trusted_suffice,
        )

    def make_plan(self, kind: WorkKind) -> MapPlan:
        """A keeper stores results and errors as they come. The submitter puts them in order."""
        return MapPlan(
            kind,
            self.workers_max,
            self.halt,
            chunksize=self.chunksize,
            ordered=False,
            return_exceptions=True,
            numbers_slots=self.numbers_slots,
        )

    @property
    def check_rule(self) -> CheckRule:
        return CheckRule(self.copies, self.spot_share, self.withheld, self.trusted_suffice)


class StoredPlan(Record):
    """What all items have in common."""

    name: str
    function_key: int
    function: tuple[BlobPlace, ...]
    setup: RunSetup
    setup_blobs: dict[str, tuple[BlobPlace, ...]]
    """The blobs whose ids belong in each of these fields of `setup`, and those of `SOFTWARE`."""
    needs: str
    """Unused. It keeps its position in stored plans."""
    options: StoredOptions
    rules: RunRules
    python: str = ""
    """The version that has made the pickles. It is empty if that is the keeper's own."""
    users: dict[str, int] | None = None
    """How many items need each file, unless it is one. The plan counts as an item. None before format 3."""
    supplied: tuple[Wanted, ...] = ()
    """The requests for software that it has a file for."""
    unsupplied: tuple[tuple[Wanted, str], ...] = ()
    """Those for what cannot follow, with the reason."""

    @property
    def carries_software(self) -> bool:
        return bool(self.supplied or self.unsupplied)


# -- what comes of it


class KeptPin(Record):
    """A file of results in the job's folder."""

    name: str
    size: int = 0
    digest: bytes = b""
    """Set if it is an entry of the keeper's store too."""


class KeptResults(Record, tag=1):
    """The results of one batch."""

    numbers: list[int]
    round: int = 0
    """How many times the job had been retried."""
    failed: list[int] = []
    """Indexes into `numbers`."""
    peer: str = ""
    form: Literal["pickle", "buffers", "values"] = "pickle"
    """As a worker has packed them, alone or in a container with buffers; or a pickle of values, errors and causes."""
    results: bytes = b""
    results_file: str = ""
    """Has the results instead, if they are large."""
    files: str = ""
    """The name of the file with the batch's output files."""
    has_failed_files: bool = False
    attempts: list[Attempt] = []
    """For the submitter's checkpoint."""
    embedded: bytes = b""
    """The contents of `files` if they are small. That file then does not exist, which saves its flush."""
    is_retried: bool = False
    """Whether this has only the files of a failed attempt that another has followed. It does not end its item."""
    pins: list[KeptPin] = []
    """From format 4 on: all its files. `files` then names a split container, and `embedded` is only its first file."""
    missed_reports: list[str] = []
    """For the form "values", which has no notices: those that only the submitter can check. See `missed_paths.py`."""


class KeptNotice(Record, tag=2):
    """A warning that an attached run would have printed."""

    text: str


class KeptBan(Record, tag=3):
    """A volunteer whose forged result was proven."""

    ban: Ban


Delivery = KeptResults | KeptNotice | KeptBan


# -- what only the submitter has


class SubmittedItem(Record):
    """What receiving the result of an item takes."""

    arguments: bytes | None = None
    """As the journal has them. For a command this is its item."""
    outputs: tuple[str, ...] = ()
    """The patterns that its files must match."""
    key: ResultKey | None = None
    """None if its arguments cannot be compared."""


class DeliveredFiles(Record):
    """The output files that a delivery has brought."""

    outputs: list[StoredOutput] = []
    shared: list[str] = []
    """The names of those that other items write too."""
    deleted: list[str] = []
    others: list[str] = []
    """See `Written` for these two."""


class Destination(Record):
    """What receiving results takes of the program that has submitted the map."""

    directory: str
    began_wall_ns: int
    version: str = ""
    """The `CodeVersion` to which the keys of the items belong."""
    spool: str = ""
    """The directory for the large output of commands."""
    is_verified: bool = False
    keeps_failed_outputs: bool = False
    expected: Expectations | None = None
    """What the reports of the workers are compared with."""
    name: str = ""
    """Of the function."""
    outputs: tuple[str, ...] = ()
    """The patterns that all items share."""
    classes: dict[str, str] = {}
    """The names of the program's classes that have travelled by value, by the ids that they have in pickles."""
    lists_classes: bool = True
    """False in format 1, whose results themselves have to tell the names."""
    project_root: str = ""
    """See `Options`."""
    is_undoable: bool = True
    project_parts: OtherParts = ()

    @property
    def parts(self) -> ProjectParts:
        return ProjectParts(self.project_root, self.project_parts)


class SubmissionNote(Record):
    """What collecting needs to know of the submission, and how far it has come."""

    destination: Destination
    keeper_state_dir: str
    return_exceptions: bool = False
    display: RunDisplay | None = None
    """What `zlb wait` needs to print as `zlb run` would have."""
    token: str = ""
    """The directory by which peers prove that they share the submitter's."""
    is_complete: bool = False
    """Whether every item has succeeded and is here."""
    lists_replaceable: bool = True
    """Whether the submission has listed the files that its outputs may replace."""
    position: int = 0
    """Of the keeper's last delivery that is here. Only a keeper that deletes none needs this."""
    collected_round: int = -1
    """The latest round whose end was collected."""
    project_inode: int = 0
    """Of the project's root, by which `renamed_project.py` knows it. It is 0 without a project, and in older notes."""
    path_tokens: tuple[bytes, ...] = ()
    """Like `token`, for the outside directories that its commands name."""
    stamps: tuple[tuple[bytes, int], ...] = ()
    """Those directories with their stamps. Older notes lack them."""
    borrowed_stamps: tuple[tuple[bytes, int], ...] = ()
    """The same for stamps that another machine has drawn."""
    spare_tag: str = ""
    spare_folders: tuple[bytes, ...] = ()
    """These two make its `SpareTrail`."""

    def list_tokens(self) -> list[str]:
        return [token for token in (self.token, *map(os.fsdecode, self.path_tokens)) if token]


def encode(record: object) -> bytes:
    """File names and arguments may contain surrogates, which msgspec refuses."""
    try:
        return msgspec.msgpack.encode(record)
    except UnicodeEncodeError:
        plain = msgspec.to_builtins(record, builtin_types=(bytes,))
        return cast("bytes", msgpack.packb(plain, unicode_errors="surrogatepass"))


def decode[T](data: bytes, kind: type[T]) -> T:
    """Raise `OSError` if the data is damaged."""
    try:
        try:
            return msgspec.msgpack.decode(data, type=kind)
        except UnicodeDecodeError, msgspec.DecodeError:  # a surrogate; damage fails again
            return msgspec.convert(msgpack.unpackb(data, unicode_errors="surrogatepass"), kind)
    except (msgspec.MsgspecError, ValueError) as error:
        raise OSError(f"a record of the job is damaged: {error}") from None


def encode_frame(record: Record) -> bytes:
    """Return a record behind its length, for a file that has many."""
    data = encode(record)
    return _LENGTH.pack(len(data)) + data


def read_frames[T](file: IO[bytes], kind: type[T]) -> Iterator[T]:
    while head := file.read(_LENGTH.size):
        (size,) = _LENGTH.unpack(head.ljust(_LENGTH.size, b"\0"))
        yield decode(file.read(size), kind)


def decode_page(page: bytes) -> list[Delivery]:
    return list(read_frames(io.BytesIO(page), cast("Any", Delivery)))


class MapCodec:
    """The encoding of the plan and the rows. A subclass in `older/format_1.py` has that of format 1."""

    plan_file = PLANS[2]
    rows_file = ROWS[2]

    def encode_plan(self, plan: StoredPlan) -> bytes:
        return encode(plan)

    def decode_plan(self, data: bytes) -> StoredPlan:
        return decode(data, StoredPlan)

    def encode_item(self, item: StoredItem) -> bytes:
        return encode_frame(item)

    def read_items(self, file: IO[bytes]) -> Iterator[StoredItem]:
        return read_frames(file, StoredItem)
