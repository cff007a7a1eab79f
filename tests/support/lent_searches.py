"""A puzzle whose hits are known without searching, and a `zlb submit --lend` process."""

import json
import signal
from pathlib import Path

from tests.support.processes import ENOUGH_S, NOTHING_MORE, Process

STEP, START = 100_003, 10**12
PLANTED = f"""
import hashlib

import zlb


@zlb.kernel
def planted(n: int) -> bool:
    return hashlib.md5(str(n).encode()).hexdigest().startswith("0" * 20) or n % {STEP} == 7
"""
ENDLESS = range(START, 2 * START)


def list_planted(searched: range, remaining=()) -> list[int]:
    """`remaining` is the field of `--json`."""
    edges = [searched.start, *(int(edge) for span in remaining for edge in span), searched.stop]
    done = zip(edges[::2], edges[1::2], strict=True)
    return [n for start, stop in done for n in range(start + (7 - start) % STEP, stop, STEP)]


def write_kernel(folder: Path, source: str = PLANTED) -> str:
    (folder / "puzzle.py").write_text(source)
    return f"--algo={folder / 'puzzle.py'}"


class LentSearch:
    """It listens on loopback."""

    def __init__(self, spawn, *arguments: str, searched: range = ENDLESS, more=NOTHING_MORE) -> None:
        self.searched = searched
        words = "--lend", "--listen=127.0.0.1:0", "--json", f"--range={searched.start}:{searched.stop}"
        self.process = spawn(Process, "zlb.cli.commands.submit", *words, *arguments, more=more)
        self.url = self.process.wait_for_event("accepted")["lend_url"]

    def interrupt(self) -> dict:
        self.process.popen.send_signal(signal.SIGINT)
        return self.wait()

    def wait(self) -> dict:
        """A local search is nice, so it gets a tenth of a core while other tests keep the machine busy."""
        self.code = self.process.popen.wait(4 * ENOUGH_S)
        return self.process.wait_for_event("done")

    def list_events(self, name: str) -> list[dict]:
        return [event for event in map(json.loads, self.process.said) if event["event"] == name]

    @property
    def hits(self) -> list[int]:
        return sorted(int(event["n"]) for event in self.list_events("hit"))

    def check_planted(self, done: dict) -> None:
        """A hit may be known before the integers around it count as done."""
        wanted = list_planted(self.searched, done.get("remaining", ()))
        assert wanted and set(wanted) <= set(self.hits)
        assert len(set(self.hits)) == len(self.hits) and {n % STEP for n in self.hits} == {7}


def count_by_browsers(done: dict) -> int:
    return sum(int(line["integers"]) for line in done["credit"] if line["peer"].startswith("browser-"))
