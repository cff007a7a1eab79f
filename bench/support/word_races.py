"""The races of `whole_search.py` that search word lists, beside John the Ripper."""

import hashlib
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

import click

from zlb.drivers.runtime import count_cores

JOHN_HASHES = "md5", "sha1", "sha256"
FIRST_WORD = b"password"
DISTINCT_WORDS = 100_000
"""Lists repeat after so many words. Neither program remembers words that it has tried."""


class WordRace(NamedTuple):
    """A search of a list of so many words, of which none is a hit, or the first."""

    words: int
    algo: str = "md5"
    place: str = "local"
    has_hit: bool = False
    has_cache: bool = True
    with_john: bool = False
    with_others: bool = False
    """Whether other checkouts run too. Before 0.11.0, some of the races take hours."""

    @property
    def name(self) -> str:
        remarks = [f"list of {self.words:,}", self.algo, self.place]
        if self.has_hit:
            remarks.append("hit in line 1")
        if not self.has_cache:
            remarks.append("empty cache")
        return ", ".join(remarks)

    @property
    def digest(self) -> str:
        algo = self.algo.replace("keccak256", "sha3_256")  # any digest of that length is absent
        return hashlib.new(algo, FIRST_WORD if self.has_hit else b"absent!!").hexdigest()


class Cost(NamedTuple):
    """What a whole command took."""

    seconds: float
    megabytes: float
    """The peak resident memory of its largest process."""


def list_races(words: int) -> list[WordRace]:
    return [
        *(WordRace(5 * words, algo, with_john=True) for algo in JOHN_HASHES),
        *(WordRace(words, algo, with_john=True) for algo in JOHN_HASHES),
        WordRace(words, has_hit=True),
        WordRace(1, has_hit=True, with_others=True),
        WordRace(words, place="two peers", with_others=True),
        WordRace(words, "sha256", place="two peers", with_others=True),
        WordRace(1000, has_cache=False, with_others=True),
        WordRace(words, "sha3_256"),
        WordRace(words, "keccak256"),
    ]


def write_list(folder: Path, count: int) -> Path:
    """Return a file with so many words, whose lengths vary at random from 6 to 14 bytes."""
    path = folder / f"{count}.txt"
    if not path.exists():
        rng = Random(1)
        lines = [rng.randbytes(7).hex()[: rng.randint(6, 14)].encode() + b"\n" for _ in range(DISTINCT_WORDS)]
        with path.open("wb") as file:
            file.write(FIRST_WORD + b"\n")
            for written in range(1, count, DISTINCT_WORDS):
                file.write(b"".join(lines[: count - written]))
            os.fsync(file.fileno())  # or the disk would be busy during the race
    return path


def run_john(program: Path, race: WordRace, words: Path) -> Cost:
    folder = words.parent
    (folder / "digest").write_text(race.digest + "\n")
    options = [f"--format=raw-{race.algo}", f"--wordlist={words}", "--no-log"]
    options += [f"--pot={folder / 'pot'}", f"--session={folder / 'session'}"]
    if count_cores() > 1:
        options.append(f"--fork={count_cores()}")
    return measure([str(program), *options, str(folder / "digest")], os.environ, exit_code=0)


def measure(command: Sequence[str], variables: Mapping[str, str], exit_code: int) -> Cost:
    began = time.perf_counter()
    with subprocess.Popen(
        command,
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stderr is not None
        said = process.stderr.read()
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    seconds = time.perf_counter() - began
    if process.returncode != exit_code:
        raise click.ClickException(f"{' '.join(command)} ended with code {process.returncode}: {said}")
    unit = 1 if sys.platform == "darwin" else 1024
    return Cost(seconds, usage.ru_maxrss * unit / 1e6)
