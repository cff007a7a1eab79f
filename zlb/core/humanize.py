"""Formats numbers for people: `4.29 G`, `154 M/s`, `1 h 05 min`, `12.3 %`. Programs get `--json`."""

import re
from collections import deque
from collections.abc import Sequence

from zlb.core.limits import SECOND, TEXT_BYTES_MAX

SPEED_WINDOW_NS = 5 * SECOND
"""Workers report once a second, so that a shorter window would show the reports and not the speed."""

_CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]|\r(?!\n)")
_OF_MACHINES = re.compile(
    r"\b([a-z0-9]+(?:-[a-z0-9]+)*)\.[a-z2-7]{16}\.(?:[a-z]+-[\w-]+|files\b|revoke\b)|(?<=tcp://)[\w-]{43}@"
)
"""Ids that `admission.name_node` makes, and keys in endpoints. The last part tells an id from a file name."""

_MINUTE, _HOUR, _DAY = 60, 3600, 86_400


def number(value: float) -> str:
    """Return three digits and a power of thousand; the exact number below a million."""
    return f"{int(value)}" if value == int(value) and abs(value) < 10**6 else _round(value)


def _round(value: float) -> str:
    """Return three digits and a power of thousand, or of ten from 10^21 on."""
    if value >= 1e21:
        return f"{value:.3g}"
    for size, letter in ((1e18, "E"), (1e15, "P"), (1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")):
        if value >= 0.9995 * size:
            whole = 999.5 * size <= value < 1e6 * size
            return f"{value / size:.0f} {letter}" if whole else f"{value / size:.3g} {letter}"
    return f"{value:.3g}"


def rate(per_s: float) -> str:
    """Return integers a second, always with three digits, so that live displays do not change their format."""
    shown = _round(per_s)
    return f"{shown}/s" if shown[-1].isalpha() else f"{shown} /s"


def size(byte_count: int) -> str:
    """Return `12 B`, `1.5 MiB` or `20 GiB`."""
    units = "B", "KiB", "MiB", "GiB", "TiB"
    power = min(max(byte_count.bit_length() - 1, 0) // 10, len(units) - 1)
    digits = f"{byte_count / 1024**power:.1f}".removesuffix(".0")
    return f"{digits} {units[power]}"


def seconds(value: float) -> str:
    """Return a duration with about two digits."""
    if value < 1e-3:
        return f"{value * 1e6:.0f} µs"
    if value < 0.1:
        return f"{value * 1e3:.0f} ms"
    if value < 10:
        return f"{value:.2f} s"
    if value < 2 * _MINUTE:
        return f"{value:.0f} s"
    value = round(value)  # or 239.6 would be 3 min 60 s
    if value < _HOUR:
        return f"{value // _MINUTE:.0f} min {value % _MINUTE:02.0f} s"
    if value < _DAY:
        return f"{value // _HOUR:.0f} h {value % _HOUR // _MINUTE:02.0f} min"
    if value < 1000 * _DAY:
        return f"{value // _DAY:.0f} d {value % _DAY // _HOUR:02.0f} h"
    return f"{number(value / (365.25 * _DAY))} years"


def share(part: float, whole: float) -> str:
    """Return a part of a whole in per cent."""
    return percent(part / whole if whole else 1.0)


def percent(fraction: float) -> str:
    """Return a fraction in per cent; 0 % and 100 % only if that is exact."""
    if 0 < fraction < 0.0005:
        return "< 0.1 %"
    if 0.9995 < fraction < 1:
        return "> 99.9 %"
    return f"{100 * fraction:.1f} %" if 0 < fraction < 1 else f"{100 * fraction:.0f} %"


def count(n: int, noun: str) -> str:
    """Return `1 hit`, `2 hits`."""
    return f"{number(n)} {noun}{'' if n == 1 else 's'}"


def join_words(names: Sequence[str]) -> str:
    """Return `a, b and c`."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def list_some(names: Sequence[str], most: int) -> str:
    """Return `a, b and 3 more`: at most so many names, and the number of the others."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


def shorten(text: str) -> str:
    """Return a text without the random parts of node ids (`ready-quail`) and without the keys in endpoints."""
    return _OF_MACHINES.sub(r"\1", text)


def title(name: str) -> str:
    """Return what to call a job with this function or command. Items that are commands run as `eval {}`."""
    return "commands" if name == "eval {}" else name


def accusation(node: str, why: str, job: str, again: int) -> str:
    """Return a line that says that a peer has cheated, and what follows for the job."""
    redone = f"; {count(again, 'integer')} {'is' if again == 1 else 'are'} searched again" if again else ""
    return f"{node} failed a check ({why}) and is banned from {job}{redone}"


def text(words: str) -> str:
    """Return a text of somebody else without control characters that a terminal would obey."""
    return words if words.isprintable() else ascii(words)[1:-1]


def clip(words: str, size: int = TEXT_BYTES_MAX) -> str:
    """Return the start of a text, as valid UTF-8 of at most `size` bytes. File names may contain surrogates."""
    if words.isascii() and len(words) <= size:
        return words
    return words.encode(errors="backslashreplace")[:size].decode(errors="ignore")


def escape_controls(words: str) -> str:
    """Replace control characters by hexadecimal escapes. Unlike `text`, keep tabs and line ends."""
    return _CONTROLS.sub(lambda match: f"\\x{ord(match[0]):02x}", words)


def table(head: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Return lines with aligned columns. The last column is not padded."""
    widths = [max(map(len, column)) for column in zip(head, *rows, strict=True)]
    widths[-1] = 0
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (head, *rows)
    ]


class Speed:
    """Computes the recent speed from a growing count."""

    def __init__(self) -> None:
        self._seen: deque[tuple[int, int]] = deque()

    def after(self, elapsed_ns: int, done: int) -> float:
        """Add that `done` integers were searched after `elapsed_ns`. Return integers a second over the last seconds."""
        self._seen.append((elapsed_ns, done))
        while len(self._seen) > 2 and elapsed_ns - self._seen[0][0] > SPEED_WINDOW_NS:
            self._seen.popleft()
        first_ns, first_done = self._seen[0]
        if elapsed_ns <= first_ns:
            return 0.0
        return max(done - first_done, 0) * SECOND / (elapsed_ns - first_ns)
