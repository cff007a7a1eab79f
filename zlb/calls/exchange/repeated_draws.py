"""Fails calls that draw the same random numbers as another call, from copies of one generator.

In a loop, all calls advance one generator. On a grid, each call or each worker has a copy that starts from the same
state. The first copy gives the loop's numbers, and every further one repeats them. No worker knows whether it has the
first, so each reports its draws with its results, and the process that reads the results compares the reports.
"""

from collections.abc import Iterable

from zlb.calls.exchange.results import REPORT_MARK

GENERATOR = "zlb: random generator"
"""Marks one in a pickle, as `typing.cast((GENERATOR, origin), generator)`."""
DRAW_REPORT = f"{REPORT_MARK} draw "
STREAMS_MAX = 100_000

first_copies: dict[str, str] = {}
"""For each generator and state, the copy that was first reported to draw from there. The oldest come first."""


def format_draw(name: str, origin: str, state: bytes, copy: str) -> str:
    from hashlib import sha256  # most calls draw from no copy

    stream = sha256(f"{name} {origin}".encode() + state).hexdigest()[:16]
    return f"{DRAW_REPORT}{stream} {copy} {name}"


def find_repeated_draws(notices: Iterable[str]) -> str:
    """Return why results with these notices do not count; empty if they do. For any thread."""
    for notice in notices:
        if not notice.startswith(DRAW_REPORT):
            continue
        stream, _, rest = notice.removeprefix(DRAW_REPORT).partition(" ")
        copy, _, name = rest.partition(" ")
        if len(first_copies) >= STREAMS_MAX:
            for oldest in list(first_copies)[: STREAMS_MAX // 2]:
                first_copies.pop(oldest, None)
        if first_copies.setdefault(stream, copy) != copy:
            return explain_repeated_draws(name)
    return ""


def explain_repeated_draws(name: str) -> str:
    return (
        f"calls draw the same random numbers, from copies of {name}: "
        "pass each call its own seed, or a new generator, as from NumPy's rng.spawn(n), that no other call gets"
    )
