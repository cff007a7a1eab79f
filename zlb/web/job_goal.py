"""Says what a hash search looks for, and which text an integer stands for. For a named task, it shows results."""

from typing import NamedTuple

from zlb.core import humanize
from zlb.core.errors import RemoteProtocolError
from zlb.core.work import is_named_task
from zlb.kernels.candidates import Candidates
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.puzzles.encoding import Encoding, read_encoding
from zlb.kernels.interface import KernelError
from zlb.search.candidate_params import recall_candidates
from zlb.search.request import DEFAULT_ENCODING, DEFAULT_MATCH
from zlb.wire import values

SHOWN_BYTES = 64
ERROR_START = values.pack({"error": None})[:-1]


class JobGoal(NamedTuple):
    description: str = ""
    encoding: Encoding | Candidates | None = None
    is_task: bool = False

    def written(self, n: int) -> str | None:
        """Return the characters that were hashed for `n`, unless they are just the number."""
        return self.encoding.spell(n) if self.encoding else None


def read_goal(kernel: str, packed: bytes) -> JobGoal:
    """The parameters come from the network. Those that are absent, invalid or of another kernel give no description."""
    if candidates := recall_candidates(kernel, packed):
        return JobGoal(f"hits among {candidates.title}", candidates)
    if kernel not in HASHES:
        return JobGoal(is_task=is_named_task(kernel))
    try:
        params = values.unpack(packed)
        encoding = read_encoding(params.get("encoding", DEFAULT_ENCODING))
    except RemoteProtocolError, KernelError:
        return JobGoal()
    match params:
        case {"difficulty": int(bits)} if 0 <= bits <= 8 * SHOWN_BYTES:
            parts = [f"{bits} zero bits ({params.get('match', DEFAULT_MATCH)!s:.16})"]
        case {"digest": bytes(digest)}:
            parts = [f"digest {digest[:SHOWN_BYTES].hex()}"]
        case {"digests": list(digests)}:
            parts = [humanize.count(len(digests), "digest")]
        case {"digest": str(pattern)}:
            parts = [f"digest {pattern[: 2 * SHOWN_BYTES + 3]}"]
        case {"target": bytes(bound)}:
            parts = [f"digest at most {bound[:SHOWN_BYTES].hex()}"]
        case {"at_least": bytes(bound)}:
            parts = [f"digest at least {bound[:SHOWN_BYTES].hex()}"]
        case {"ranked": True, "match": match}:
            parts = ["the most trailing zero bits" if match == "trailing" else "the lowest digest"]
        case _:
            parts = []
    for name in ("prefix", "suffix"):
        if isinstance(value := params.get(name), bytes) and value:
            parts.append(f"{name} {_show_bytes(value)}")
    if isinstance(steps := params.get("then"), str):
        parts.append(f"then {steps[: 2 * SHOWN_BYTES]}")
    if encoding.name != DEFAULT_ENCODING:
        parts.append(f"encoding {encoding.name}")
    return JobGoal(", ".join(parts), encoding)


def describe_result(packed: bytes) -> str:
    """Return the result of a named call as text. A status report has only the start of a long one."""
    from zlb.calls.packing.task_values import read_result

    try:
        value, error = read_result(packed)
    except RemoteProtocolError:
        return "raised an exception" if packed.startswith(ERROR_START) else "(too long to show here)"
    if error:
        return f"raised {error!r}"
    return repr(value)


def _show_bytes(value: bytes) -> str:
    text = value.decode(errors="replace")
    is_text = text.isprintable() and text.encode() == value
    return (
        f'"{text}"' if is_text and len(value) <= SHOWN_BYTES else f"of {humanize.count(len(value), 'byte')}"
    )
