"""What a user sees after a round of work, and how two such outcomes differ."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

JOB_LOG = "job.tsv"
NOT_RESULTS = re.compile(r"c\.db|__pycache__|/program\.py$")
"""The checkpoint, and what differs between the oracle's program and zlb's."""
USERS_WORDS = re.compile(r"STAGE|model\.bin|\bsorted\b|all\.log|helper|report|\b[a-e]\.txt|\bref\b|\blast\b")
"""Names that generated work uses. Warnings are compared by these, so that rewording one changes nothing."""


@dataclass(frozen=True)
class Outcome:
    code: int | None
    """None if neither the exit code nor anything else but `must_say` is promised."""
    stdout: str = ""
    files: dict[str, str] | None = None
    starts: tuple[str, ...] = ()
    """The keys of the items that have started in this round, sorted."""
    rows: int | None = None
    """The number of items in the checkpoint, if that is known."""
    logged: str | None = None
    """What the successful items have printed according to `zlb logs CHECKPOINT`, if that is known."""
    stderr: str = ""
    must_say: str = ""
    """Set by the oracle: a word that zlb's messages must contain."""


@dataclass(frozen=True)
class Difference:
    aspect: str
    """`exit code`, `stdout`, `file`, `starts`, `rows`, `logs`, `warning`, `progress` or `result`."""
    expected: object
    actual: object
    name: str = ""
    """Of the file or the example."""
    round: int = 1
    said: str = ""
    """The stderr of zlb up to this round."""
    reference: str = "the oracle"
    reference_said: str = ""

    def __str__(self) -> str:
        what = f"{self.aspect} {self.name}".strip()
        return f"round {self.round}, {what}: {self.actual!r}, but {self.reference} has {self.expected!r}"


def read_files(disk: Path) -> dict[str, str]:
    """Return the contents of the user's files. An executable one is marked."""
    files = {}
    for path in sorted(disk.rglob("*")):
        if path.is_file() and not NOT_RESULTS.search(str(path)):
            mark = "(executable) " if os.stat(path).st_mode & 0o100 else ""
            text = path.read_text(errors="replace")
            if path.name == JOB_LOG:  # only the numbers and exit values are the same everywhere
                text = re.sub(r"(?:\t[^\t\n]*){5}\t([^\t\n]*).*", r" \1", text)
            files[str(path.relative_to(disk))] = mark + text
    return files


def compare(expected: list[Outcome], actual: list[Outcome], reference: str) -> Iterator[Difference]:
    said = ""
    for number, (wanted, got) in enumerate(zip(expected, actual, strict=False), 1):
        said += got.stderr
        for aspect, name, one, other in _list_aspects(wanted, got, said):
            if one != other:
                yield Difference(aspect, one, other, name, number, said, reference, wanted.stderr)


def _list_aspects(wanted: Outcome, got: Outcome, said: str) -> Iterator[tuple]:
    for word in filter(None, [wanted.must_say, *sorted({*USERS_WORDS.findall(wanted.stderr)})]):
        yield "warning", "", word, word if word in said else None
    if wanted.code is None:
        return
    yield "exit code", "", wanted.code, got.code
    yield "stdout", "", wanted.stdout, got.stdout
    for name in sorted({*wanted.files, *got.files}):
        yield "file", name, wanted.files.get(name), got.files.get(name)
    yield "starts", "", wanted.starts, got.starts
    if wanted.rows is not None and got.rows is not None:
        yield "rows", "", wanted.rows, got.rows
    if wanted.logged is not None and got.logged is not None and wanted.stdout == got.stdout:
        yield "logs", "", wanted.logged, got.logged
