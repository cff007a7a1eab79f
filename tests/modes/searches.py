"""Generated searches, and their right outcomes according to hashlib."""

import hashlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial

from tests.modes import word_lists
from tests.modes.choices import choice, draw_changes, flag, list_changes, list_resets
from tests.modes.messages import ANYTHING
from tests.modes.outcomes import Allowed, Outcome, in_any_order
from tests.modes.puzzles import DrawnPuzzle, draw_for_search, list_lines

HASHES = {
    "sha256": lambda message: hashlib.sha256(message).hexdigest(),
    "sha256d": lambda message: hashlib.sha256(hashlib.sha256(message).digest()).hexdigest(),
    "md5": lambda message: hashlib.md5(message).hexdigest(),
}
SIZE = 600_000
ZEROS = "000"
"""The end of a hit's digest. About 150 hits are spread over the range, so a skipped part shows."""
NOT_FOUND = 3
PEER_TARGETS = ("--peer", "every --peer", "ZLB_PEERS")
TRACKER_TARGETS = ("--tracker", "every --tracker", "ZLB_TRACKERS")
GOALS = {"all": "--all", "lowest": "--lowest", "first": "--first", "three": "--count=3"}
PROGRAM = """\
import zlb
with zlb.Grid(*{where!r}, engine={engine!r}) as grid:
    hits = grid.search({algo!r}, {numbers!r}, **{options!r}).result()
for hit in hits:
    print(hit.n, hit.digest.hex(), sep="\\t")
"""


@dataclass(frozen=True)
class Search:
    """The servers that run, how the user names them, and what is searched."""

    peers: int = choice(0, 1, 2, 2, 3, rate=0.95)
    """Honest ones."""
    has_grid: bool = flag(0.5)
    """In a grid each server has a desk. Otherwise all run on the laptop, with one state directory."""
    words: str = choice("", "short", "long", "long", "long", rate=0.25)
    """The size of a word list that replaces the range. `puzzle`, `algo`, `prefix` and `start` are its seed."""
    trackers: int = choice(0, 1, 3, rate=0.6)
    peers_name_trackers: bool = flag(0.4)
    """Otherwise they find them."""
    target: str = choice("found", *PEER_TARGETS, *TRACKER_TARGETS, *TRACKER_TARGETS, "--local", rate=0.6)
    goal: str = choice("all", "lowest", "first", "three", *["digest"] * 4, "absent digest", rate=0.7)
    verify: str = choice("", "none", "shares", "spot", "quorum:2", "quorum:2", rate=0.5)
    cheat: str = choice("", *["skip=1"] * 4, "forge=1", "withhold=1", rate=0.55)
    """`ZLB_CHEAT` of a further peer, which is a volunteer in a grid."""
    client: str = choice("command", "detached", "python", rate=0.45)
    hash_on: str = choice("", "device", "cuda:0", "device and cpu", rate=0.25)
    """Whether all peers, including the cheat, hash on PoCL."""
    fault: str = choice(
        "", "tracker off", "tracker off", "leader killed", "leader killed", "peer killed", rate=0.5
    )
    """The first tracker is `off` from the start. The others strike during the search."""
    kills_driver: bool = flag(0.5)
    """Whether an honest peer's device process is killed during the search."""
    busy: int = choice(0, 1, 1, 2, rate=0.45)
    """So many of the first peers run a command of an hour in their only slot."""
    lending: str = choice("", "resting", "resting", "paused", "throttled", rate=0.5)
    """Of the first peer: it has quiet hours, is suspended for a while during the search, or has `--max-cpu 2`."""
    has_hub: bool = flag(0.6)
    """Whether the other honest peers are volunteers that do not listen, and so work through the first."""
    algo: str = choice("sha256", "sha256d", "md5", rate=0.25)
    prefix: str = choice("", "hello ", rate=0.2)
    start: int = choice(0, 999_000, 2**32 - 1000, rate=0.3)
    puzzle: int = choice(0, *range(1, 9), rate=0.4)
    """If not 0, `puzzles.py` draws a mask, a chain or a list of digests. This, `algo` and `prefix` are its seed."""
    is_piped: bool = flag(0.4)
    """Whether the word list comes on stdin."""

    @property
    def is_drawn(self) -> bool:
        return bool(self.puzzle or self.words)

    @property
    def files(self) -> dict[str, bytes]:
        """What the search needs in its directory."""
        if self.words:
            return self.drawn.files | {word_lists.FILE: self.drawn.content}
        return self.drawn.files if self.puzzle else {}

    @property
    def drawn(self) -> DrawnPuzzle:
        if self.words:
            seed = f"{self.puzzle} {self.algo} {self.prefix} {self.start}"
            return word_lists.draw_word_puzzle(seed, self.words, self.goal)
        return draw_for_search(f"{self.puzzle} {self.algo} {self.prefix}", self.numbers, self.goal)

    @property
    def servers(self) -> tuple:
        """Equal for searches that can use the same servers."""
        peers = self.peers, self.peers_name_trackers, self.cheat, self.is_slow, self.hash_on, bool(self.words)
        return self.has_grid, self.trackers, self.lending, self.has_hub, self.busy, *peers

    @property
    def is_slow(self) -> bool:
        """Whether the honest peers are throttled, so that the cheat gets work, or the fault comes in time."""
        return bool(self.cheat) or self.fault.endswith("killed") or self.lending == "paused"

    @property
    def is_disturbed(self) -> bool:
        return bool(self.cheat or self.fault or self.kills_driver or self.lending or self.busy)

    @property
    def uses_peers(self) -> bool:
        if (
            self.target == "found"
            and not self.has_grid
            and (self.peers_name_trackers or self.client == "python")
        ):
            return False  # such peers must be named
        return self.peers > 0 and self.target != "--local"

    @property
    def uses_trackers(self) -> bool:
        if self.target == "found":
            return self.trackers > 0 and self.uses_peers and self.client != "python"
        return self.target in TRACKER_TARGETS

    @property
    def numbers(self) -> range:
        return range(self.start, self.start + SIZE)

    def is_valid(self) -> bool:
        """Whether it can be played, and the manual promises the right hits."""
        is_quorum = self.verify == "quorum:2"
        working = self.peers - self.busy - (self.lending in ("resting", "throttled"))
        needs = [
            (
                self.words,
                not (self.trackers or self.verify or self.hash_on or self.has_hub or self.is_disturbed),
            ),
            (self.is_piped, self.words and self.client == "command"),
            (self.has_grid or self.trackers or self.target in PEER_TARGETS, self.peers),
            (self.peers_name_trackers or self.target in TRACKER_TARGETS, self.trackers),
            (is_quorum, self.uses_peers and working > 1),
            (self.cheat or self.hash_on, self.uses_peers),
            (self.kills_driver, self.hash_on and self.lending != "resting"),
            (self.lending or self.has_hub, self.uses_peers and self.peers > 1),
            (self.busy, self.uses_peers and working > 0 and not (self.lending or self.hash_on)),
            (self.busy > 1, not self.has_hub),  # volunteers run no commands
            (self.has_hub, self.has_grid and self.trackers < 2),
            (self.cheat == "skip=1", self.verify != "none"),
            (self.cheat == "withhold=1", is_quorum),
            (self.client == "detached", self.uses_trackers),
            (self.fault in ("tracker off", "leader killed"), self.uses_trackers and self.trackers == 3),
            (self.fault == "peer killed", self.uses_peers and working > 1 + is_quorum),
            (self.fault.endswith("killed"), self.goal not in ("first", "lowest", "three")),
        ]
        return all(is_met for applies, is_met in needs if applies)

    def to_json(self) -> str:
        return json.dumps(list_changes(self))

    @classmethod
    def from_json(cls, text: str) -> Search:
        return cls(**json.loads(text))

    def list_simplifications(self) -> Iterator[Callable[[Search], Search]]:
        for name, simplest in reversed(list_resets(self).items()):
            yield partial(replace, **{name: simplest})

    # What the user types

    def make_command(
        self, peers: list[str], trackers: list[str], engine: str | None = None
    ) -> tuple[list[str], dict[str, str]]:
        """Take the servers' endpoints. Return the words and the environment variables."""
        variables = {}
        if self.target.startswith("ZLB_"):
            variables[self.target] = ",".join(peers if self.target == "ZLB_PEERS" else trackers)
        peers = {"--peer": peers[:1], "every --peer": peers}.get(self.target, [])
        trackers = {"--tracker": trackers[-1:], "every --tracker": trackers}.get(self.target, [])
        if self.client == "python":
            return ["python", "-c", self._make_program(peers, trackers, engine)], variables
        word_list = "-" if self.is_piped else word_lists.FILE
        candidates = f"--words={word_list}" if self.words else f"--range={self.start}:+{SIZE}"
        words = ["zlb", "submit", candidates]
        words += self.drawn.options if self.is_drawn else [f"--algo={self.algo}"]
        words += [f"--{name}={value}" for name, value in self._make_options().items()]
        words += [f"--peer={peer}" for peer in peers] + [f"--tracker={tracker}" for tracker in trackers]
        if self.goal in GOALS:
            words.append(GOALS[self.goal])
        if self.target == "--local":
            words.append("--local")
        if engine:
            words.append(f"--engine={engine}")
        if self.client == "detached":
            words.append("--detach")
        if self.is_piped:
            words = ["sh", "-c", f'cat {word_lists.FILE} | "$@"', "sh", *words]
        return words, variables

    def _make_program(self, peers: list[str], trackers: list[str], engine: str | None) -> str:
        where = [1] if self.target == "--local" else peers + trackers
        options = self._make_options()
        options["prefix"] = self.prefix.encode()
        if self.goal in GOALS:
            options["until"] = 3 if self.goal == "three" else self.goal
        algo = self.algo
        if self.is_drawn:
            algo = self.drawn.algo
            options |= self.drawn.params
        numbers = self.numbers
        if self.words:
            numbers = None
            options["words"] = word_lists.FILE
        return PROGRAM.format(where=where, engine=engine, algo=algo, numbers=numbers, options=options)

    def _make_options(self) -> dict:
        options = {"prefix": self.prefix, "verify": self.verify}
        if self.is_drawn:
            del options["prefix"]
        elif self.goal in GOALS:
            options["difficulty"] = 4 * len(ZEROS)
        else:
            options["digest"] = _hash(self.algo, self.prefix, self._secret)
        return {name: value for name, value in options.items() if value}

    @property
    def _secret(self) -> int:
        return self.numbers.stop if self.goal == "absent digest" else self.numbers[SIZE * 3 // 4]

    # The oracle

    def expect(self) -> Outcome:
        is_failure = self.goal == "absent digest" and self.client != "python"
        may_say = (ANYTHING,) if self.is_disturbed else ()
        if self.puzzle and self.drawn.mask:
            may_say += ("^omitted: ",)  # the range is only a part of the mask
        if self.words:
            may_say += ("a blank line is searched as the empty word",)
        return Outcome(NOT_FOUND if is_failure else 0, self._expect_stdout(), may_say=may_say)

    def _expect_stdout(self) -> str | Allowed:
        if self.words:  # their hits come in order
            lines = self.drawn.list_lines(self.goal not in GOALS, shows_text=self.client != "python")
            return "".join(lines[: {"first": 1, "lowest": 1, "three": 3}.get(self.goal)])
        if self.puzzle:
            return self._select(list_lines(self.drawn, self.numbers, shows_text=self.client != "python"))
        if self.goal == "absent digest":
            return ""
        if self.goal == "digest":
            return f"{self._secret}\t{_hash(self.algo, self.prefix, self._secret)}\n"
        return self._select(list_hits(self.algo, self.prefix, self.numbers))

    def _select(self, hits: list[str]) -> str | Allowed:
        if self.goal == "lowest":
            return hits[0]
        if self.goal not in ("first", "three"):
            return in_any_order("".join(hits))
        count = 3 if self.goal == "three" else 1

        def has_enough_hits(stdout: str) -> bool:
            lines = stdout.splitlines(keepends=True)
            return len(lines) == len({*lines} & {*hits}) == count

        return Allowed(f"any {count} of the hits", has_enough_hits)


def _hash(algo: str, prefix: str, number: int) -> str:
    return HASHES[algo](f"{prefix}{number}".encode())


@cache
def list_hits(algo: str, prefix: str, numbers: range) -> list[str]:
    digests = ((number, _hash(algo, prefix, number)) for number in numbers)
    return [f"{number}\t{digest}\n" for number, digest in digests if digest.endswith(ZEROS)]


def draw_search(seed: int, without: tuple[str, ...] = ()) -> Search:
    search = Search()
    for change in draw_changes(Search, seed, without):
        if replace(search, **change).is_valid():
            search = replace(search, **change)
    return search
