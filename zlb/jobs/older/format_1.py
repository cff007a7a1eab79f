"""Format 1 of a job's folder, which release 0.4.0 has written. Nothing else in zlb knows its layout.

It has pickles of that release's classes. They are read without those classes: each instance becomes a `_Pickled`, whose
fields are taken by the positions and names that they had then. So today's classes are free to change.
"""

import io
import json
import operator
import pickle
import pkgutil
import re
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from types import FunctionType
from typing import IO, Any

import msgspec
from msgspec import Struct

from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing import script_classes
from zlb.calls.program.submitter.worker_reports import Expectations
from zlb.commands.display import RunDisplay
from zlb.commands.line.placeholders import PlaceholderSyntax
from zlb.core.job_summary import Attempt
from zlb.core.limits import JOB_PIECE_BYTES
from zlb.jobs.stored import formats
from zlb.jobs.stored.file_names import JOURNAL, PLANS, ROWS
from zlb.jobs.stored.formats import (
    BlobPlace,
    DeliveredFiles,
    Delivery,
    Destination,
    KeptBan,
    KeptNotice,
    KeptResults,
    MapCodec,
    RunRules,
    StoredItem,
    StoredOptions,
    StoredPlan,
    SubmissionNote,
    SubmittedItem,
)
from zlb.jobs.stored.result_store import read_pages
from zlb.maps.checkpoint.journal_tables import open_journal_file, open_to_read
from zlb.maps.checkpoint.result_keys import InputFile, ResultKey
from zlb.maps.checkpoint.stored_outputs import StoredOutput
from zlb.membership.bans import Ban
from zlb.wire.call_batches import RunSetup

DELIVERIES_PER_PAGE = 2_000
FIRST_PAGED, PER_PAGE = 1 << 40, 1 << 20
"""A later runner continues such a job with pages. Their deliveries get positions from here on, this many a page."""
_SETUP_FIELDS = "generation", "max_tasks_per_child", "depth", "requirements", "fixes_hashes"
_SETUP_BLOBS = "settings", "modules", "initializer", "files"


class _Pickled:
    """An instance of a class of release 0.4.0: the values of a named tuple, or the attributes of anything else."""

    values: tuple[Any, ...]
    attributes: dict[str, Any]

    def __new__(cls, *values: object) -> _Pickled:
        instance = super().__new__(cls)
        instance.values = values
        return instance

    def __setstate__(self, attributes: dict[str, Any]) -> None:
        self.attributes = attributes


class _Format1Unpickler(pickle.Unpickler):
    """An unpickler that imports nothing of zlb."""

    def find_class(self, module: str, name: str) -> Any:
        if module.partition(".")[0] == "zlb":
            return _Pickled
        if module == "pkgutil":  # a later release has written it for a keeper of 0.4.0
            return lambda name: _Pickled
        return super().find_class(module, name)


def _unpickle(data: bytes) -> Any:
    return _Format1Unpickler(io.BytesIO(data)).load()


def copy_for_old(record: Struct, name: str) -> CallOnLoad:
    """Return what any release unpickles as its own class `name`, without the fields that it does not know."""
    kind = CallOnLoad(pkgutil.resolve_name, name)
    decode = CallOnLoad(operator.attrgetter("decode"), CallOnLoad(msgspec.msgpack.Decoder, kind))
    return CallOnLoad(operator.call, decode, msgspec.msgpack.encode(record))


# -- the stored map


class Format1Codec(MapCodec):
    """The plan is a pickle of a named tuple, and each row is a pickle of a tuple."""

    plan_file = PLANS[1]
    rows_file = ROWS[1]

    def decode_plan(self, data: bytes) -> StoredPlan:
        name, key, function, setup, needs, options, rules = _unpickle(data).values
        return StoredPlan(
            name,
            key,
            _read_places(function),
            RunSetup(**{field: setup[field] for field in _SETUP_FIELDS}),
            {field: _read_places(setup[field]) for field in _SETUP_BLOBS},
            needs,
            StoredOptions(*[options[field] for field in _OPTIONS]),
            msgspec.convert(rules.values, RunRules),
        )

    def read_items(self, file: IO[bytes]) -> Iterator[StoredItem]:
        while file.read(1):
            file.seek(-1, io.SEEK_CUR)
            number, text, plain, head, tail, buffers, files, outputs = _Format1Unpickler(file).load()
            if plain is not None:
                yield StoredItem(number, text, pickle.dumps(plain, 5))
            else:
                yield StoredItem(
                    number,
                    text,
                    None,
                    _read_places(head),
                    tail,
                    _read_places(buffers),
                    _read_places(files),
                    outputs,
                )


_OPTIONS = (
    "timeout",
    "retries",
    "priority",
    "memory",
    "cores",
    "tries",
    "wait",
    "keeps_failed_outputs",
    "gpus",
    "labels",
)


def _read_places(places: Sequence[_Pickled]) -> tuple[BlobPlace, ...]:
    return tuple(BlobPlace(*place.values) for place in places)


# -- deliveries


class _Delivery(Struct, array_like=True):
    """Results; or without `numbers` a notice or a ban."""

    numbers: list[int]
    round: int = 0
    failed: list[int] = []
    peer: str = ""
    is_packed: bool = True
    results: bytes = b""
    results_file: str = ""
    has_buffers: bool = False
    files: str = ""
    has_failed_files: bool = False
    notice: str = ""
    attempts: list[Attempt] = []
    shared_outputs: list[str] = []
    ban: Ban | None = None


def decode_delivery(record: bytes) -> Delivery:
    old = formats.decode(record, _Delivery)
    if old.ban:
        return KeptBan(old.ban)
    if old.notice:
        return KeptNotice(old.notice)
    return _convert_results(old)


def _convert_results(old: _Delivery) -> KeptResults:
    kept = KeptResults(old.numbers, old.round, old.failed, old.peer, "pickle", old.results, old.results_file)
    if not old.is_packed:
        kept.form = "values"
    elif old.has_buffers:
        kept.form = "buffers"
    kept.files = old.files
    kept.has_failed_files = old.has_failed_files
    kept.attempts = old.attempts
    return kept


def _encode_delivery(delivery: Delivery) -> bytes:
    if isinstance(delivery, KeptBan):
        return formats.encode(_Delivery([], ban=delivery.ban))
    if isinstance(delivery, KeptNotice):
        return formats.encode(_Delivery([], notice=delivery.text))
    old = _Delivery(
        delivery.numbers,
        delivery.round,
        delivery.failed,
        delivery.peer,
        is_packed=delivery.form != "values",
        results=delivery.results,
        results_file=delivery.results_file,
        has_buffers=delivery.form == "buffers",
        files=delivery.files,
        has_failed_files=delivery.has_failed_files,
        attempts=delivery.attempts,
    )
    return formats.encode(old)


def list_deliveries(folder: Path, after: int) -> list[tuple[int, bytes]]:
    """Return the next deliveries on a keeper: first those in the journal's table, then those in pages."""
    if after < FIRST_PAGED and (found := _read_table(folder, after)):
        return found
    found = []
    page_before = max(0, (after - FIRST_PAGED) // PER_PAGE - 1)
    while not found and (pages := read_pages(folder, page_before)):
        for page in pages:
            first = FIRST_PAGED + page.position * PER_PAGE
            deliveries = enumerate(formats.decode_page(page.data), first)
            found += [(position, _encode_delivery(one)) for position, one in deliveries if position > after]
        page_before = pages[-1].position
    return found


def _read_table(folder: Path, after: int) -> list[tuple[int, bytes]]:
    if not (folder / JOURNAL).exists():
        return []
    found = []
    size = 0
    query = f"SELECT position, record FROM deliveries WHERE position > ? ORDER BY position LIMIT {DELIVERIES_PER_PAGE}"
    with open_to_read(folder / JOURNAL) as db:
        if db is None or not _has_deliveries(db):
            return []
        for position, record in db.execute(query, [after]):
            found.append((position, record))
            size += len(record)
            if size > JOB_PIECE_BYTES:
                break
    return found


def _has_deliveries(db: sqlite3.Connection) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'deliveries'").fetchall())


def delete_deliveries(folder: Path) -> None:
    """Remove the results from a keeper's journal. Raise `OSError`."""
    if not (folder / JOURNAL).exists():
        return
    try:
        with closing(open_journal_file(folder / JOURNAL)) as db:
            if _has_deliveries(db):
                db.execute("DELETE FROM deliveries")
                db.commit()
                db.execute("VACUUM")
    except sqlite3.Error as error:
        raise OSError(f"{folder / JOURNAL} cannot be written: {error}") from None


def name_classes(results: bytes | memoryview) -> dict[str, str]:
    """Return `Destination.classes` for results that have just been loaded with copies of the script's classes."""
    return {
        class_id: f"__main__:{copy.__name__}"
        for class_id, copy in list(script_classes.copies.items())
        if copy.__module__ == "__main__" and not _is_nested(copy) and re.search(class_id.encode(), results)
    }


def _is_nested(copy: type) -> bool:
    """Only an enum keeps its qualified name in a pickle. For other classes it shows in their methods."""
    methods = [value for value in vars(copy).values() if isinstance(value, FunctionType)]
    return "." in copy.__qualname__ or any(f".{copy.__name__}." in method.__qualname__ for method in methods)


# -- the submitter's copy


class _Note(Struct):
    """What the submitter has noted of the program."""

    directory: str
    keeper_state_dir: str
    began_wall_ns: int
    version: str
    spool: str = ""
    is_verified: bool = False
    keeps_failed_outputs: bool = False
    return_exceptions: bool = False
    report: bytes = b""
    token: str = ""
    is_complete: bool = False
    expected: Expectations | None = None


def migrate_collected(db: sqlite3.Connection, schema: Sequence[str]) -> None:
    """Convert the tables of `collected.db` to `schema`, within the caller's transaction."""
    tables = "job", "items", "deliveries", "written", "sent", "appends"
    db.execute("DROP INDEX by_delivery")
    for table in tables:
        db.execute(f"ALTER TABLE {table} RENAME TO old_{table}")
    for statement in schema:
        db.execute(statement)
    note, position = db.execute("SELECT note, position FROM old_job").fetchone()
    converted = _convert_note(formats.decode(note, _Note))
    converted.position = position
    db.execute("INSERT INTO job VALUES (?)", [formats.encode(converted)])
    for number, item in db.execute("SELECT number, note FROM old_items"):
        db.execute(
            "INSERT INTO items (number, note) VALUES (?, ?)", (number, formats.encode(_convert_item(item)))
        )
    _migrate_deliveries(db)
    db.execute("INSERT INTO written SELECT path, signature, '' FROM old_written")
    db.execute("INSERT INTO sent SELECT path, signature, 1 FROM old_sent")
    # An append that was interrupted is known only by its position. See `Collected.begin_append`.
    db.execute(
        "REPLACE INTO appends SELECT -1, 0, path, size FROM old_appends WHERE position > ?", [position]
    )
    for table in tables:
        db.execute(f"DROP TABLE old_{table}")


def _migrate_deliveries(db: sqlite3.Connection) -> None:
    """A result from the checkpoint had a negative position."""
    db.execute("CREATE INDEX old_by_delivery ON old_items (delivery)")
    rows = db.execute("SELECT position, record, outputs, is_exported FROM old_deliveries ORDER BY position")
    for arrival, (position, record, outputs, is_exported) in enumerate(rows, 1):
        old = formats.decode(record, _Delivery)
        delivered = DeliveredFiles(
            [StoredOutput(*output) for output in json.loads(outputs)], old.shared_outputs
        )
        encoded = formats.encode(_convert_results(old)), formats.encode(delivered)
        db.execute(
            "INSERT INTO deliveries VALUES (?, ?, ?, ?, ?)", (arrival, *encoded, position < 0, is_exported)
        )
        items = db.execute(
            "SELECT offset, round, has_failed, number FROM old_items WHERE delivery = ?", [position]
        )
        update = "UPDATE items SET delivery = ?, offset = ?, round = ?, has_failed = ? WHERE number = ?"
        db.executemany(update, [(arrival, *item) for item in items.fetchall()])


def _convert_note(old: _Note) -> SubmissionNote:
    destination = Destination(
        old.directory,
        old.began_wall_ns,
        old.version,
        old.spool,
        old.is_verified,
        old.keeps_failed_outputs,
        old.expected,
        lists_classes=False,
    )
    return SubmissionNote(
        destination,
        old.keeper_state_dir,
        old.return_exceptions,
        _convert_report(old.report) if old.report else None,
        old.token,
        old.is_complete,
        lists_replaceable=False,
    )


def _convert_report(report: bytes) -> RunDisplay:
    run, prints_json = _unpickle(report)
    plan, _, options = run.values
    text, _, _, syntax, sends, returns, *_ = plan.attributes["line"].values
    halt, _, checkpoint, _, volunteers, _, keeps_order, is_live, tags_lines = options.values[6:15]
    return RunDisplay(
        text,
        PlaceholderSyntax(*syntax.values),
        takes_values=bool(plan.attributes["_width"]),
        transfers_files=bool(sends or returns),
        checkpoint=str(checkpoint or ""),
        keeps_order=keeps_order,
        is_live=is_live,
        tags_lines=tags_lines,
        uses_volunteers=volunteers,
        halts_on_success=halt is not None and not halt.values[1],
        prints_json=prints_json,
    )


def _convert_item(note: bytes) -> SubmittedItem:
    arguments, outputs, key = _unpickle(note)
    if key is None:
        return SubmittedItem(arguments, outputs)
    values, order, inputs, named_files, texts = key.values
    files = []
    for old in inputs:
        file, digest, signatures = old.values
        fields = file.attributes
        files.append(InputFile(fields["_absolute"], fields["name"], fields["writable"], digest, signatures))
    return SubmittedItem(arguments, outputs, ResultKey(values, order, files, named_files, texts))
