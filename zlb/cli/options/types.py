"""What options take: text in, values out, and one clear line when the text is wrong."""

import math
import re
from pathlib import Path
from typing import Any, cast

import click
from click.shell_completion import CompletionItem

from zlb.core import endpoints
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import GRID_NAME_MAX, MS, SECOND, SLOTS_MAX
from zlb.core.range_syntax import RangeError, parse_integer
from zlb.drivers.lending import DAY_MINUTES, QuietHours
from zlb.drivers.system import require_posix

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
EXISTING_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)
FILE, DIRECTORY = click.Path(dir_okay=False, path_type=Path), click.Path(file_okay=False, path_type=Path)
DEFAULT_PEER = "tcp://127.0.0.1:7001"
DEFAULT_OPEN_PEER = f"tcp://*:{endpoints.PEER_PORT}"
"""Of one that other machines of its grid reach."""
DEFAULT_TRACKER = endpoints.DEFAULT_TRACKER

_UNITS = {
    "ns": 1,
    "us": MS // 1000,
    "ms": MS,
    "s": SECOND,
    "m": 60 * SECOND,
    "h": 3600 * SECOND,
    "d": 86_400 * SECOND,
}
_PIECE = re.compile(r"([0-9]+)(?:\.([0-9]+))?(ns|us|ms|s|m|h|d)")
_PLAIN_SECONDS = re.compile(r"[0-9]+(?:\.[0-9]+)?")
_DURATION_TEXT_MAX = 60
DURATION_NS_MAX = 3650 * _UNITS["d"]
"""Ten years: below every deadline the timers know, and no person waits longer."""

_HOURS = re.compile(r"([0-9]{1,2}):([0-9]{2})-([0-9]{1,2}):([0-9]{2})")
_FINGERPRINT = re.compile(r"[a-z2-7]{4}(-[a-z2-7]{4}){3}")


class ExistingPath(click.Path):
    """A file that the command opens once, by its name."""

    def __init__(self, dir_okay: bool = False) -> None:
        super().__init__(exists=True, dir_okay=dir_okay, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "-" and not Path(value).exists():
            self.fail("no file is named '-'; for standard input, write /dev/stdin", param, ctx)
        return super().convert(value, param, ctx)


class FiniteRange(click.FloatRange):
    """A number with bounds, neither infinite nor NaN."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number", param, ctx)
        return float(number)

    def _describe_range(self) -> str:
        """Write 1e+14 instead of 100000000000000.0."""
        return re.sub(r"[0-9]{7,}\.0\b", lambda number: f"{float(number[0]):g}", super()._describe_range())


class TextType[T](click.ParamType[T]):
    """Takes text. `parse` makes a value of it, or raises `ValueError` with one clear line."""

    def parse(self, text: str) -> T:
        raise NotImplementedError

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> T:
        """Return the value; what is no text is one already."""
        if not isinstance(value, str):
            return cast("T", value)
        try:
            return self.parse(value)
        except RangeError as error:
            self.fail(point_out(error), param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class EngineType(TextType[object]):
    """An `EngineAddress`, whose module only commands with `--engine` import."""

    name = "address"

    def parse(self, text: str) -> object:
        from zlb.calls.engines.address import parse_engine

        return parse_engine(text)


class DurationType(TextType[int]):
    """`90` (seconds), `90s`, `250ms`, `5m`, `1h30m` as ns."""

    name = "dur"

    def parse(self, text: str) -> int:
        """Return the duration in ns. It must be positive."""
        text = text.strip()
        duration_ns = read_duration(f"{text}s" if _PLAIN_SECONDS.fullmatch(text) else text)
        if duration_ns is None:
            raise ValueError(f"{text!r} is not a duration like 90, 90s, 250ms, 5m or 1h30m")
        return require_bounded(duration_ns, text)


class NumberType(TextType[int]):
    """An integer from `least` to `most`."""

    name = "n"

    def __init__(self, least: int, most: int) -> None:
        self.least, self.most = least, most

    def parse(self, text: str) -> int:
        text = text.strip()
        if not re.fullmatch(r"[0-9]{1,20}", text) or not self.least <= int(text) <= self.most:
            raise ValueError(f"{text!r} is not a number from {self.least} to {self.most}")
        return int(text)


class EndpointType(TextType[Endpoint]):
    """`tcp://HOST:PORT`, `ipc://PATH` or `inproc://NAME`; `*` for host or port only where one listens.

    `HOST:PORT` means `tcp://HOST:PORT`. With a default `port`, another machine's `HOST` is enough.
    """

    name = "endpoint"

    def __init__(self, listening: bool = False, usual: str = DEFAULT_PEER, port: int | None = None) -> None:
        self.listening, self.usual, self.port = listening, usual, port

    def parse(self, text: str) -> Endpoint:
        """The endpoint as it was written."""
        endpoint = endpoints.read(text, self.port)
        parts = endpoints.parse(endpoint)
        if parts.transport == "ipc":
            require_posix("ipc://")
        if "*" in (parts.host, parts.port) and not self.listening:
            raise ValueError(f"{endpoint!r}: a specific host and port are needed to connect")
        return endpoint

    def split_envvar_value(self, rv: str) -> list[str]:
        """Several endpoints in one variable, between blanks or commas."""
        return endpoints.split(rv)

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """The transports, and where one of its kind listens unless told otherwise."""
        return [CompletionItem(text) for text in (self.usual, "ipc://") if text.startswith(incomplete)]


class AddressType(TextType[tuple[str, int]]):
    """HOST:PORT, where an HTTP server listens. Port 0, any that is free, only where one listens."""

    name = "host:port"

    def __init__(self, listening: bool = False) -> None:
        self.listening = listening

    def parse(self, text: str) -> tuple[str, int]:
        """The host, without brackets, and the port."""
        host, port = endpoints.split_address(text)
        if port == 0 and not self.listening:
            raise ValueError(f"{text!r}: the port is missing")
        return host, port


class MembersType(TextType[dict[NodeId, Endpoint]]):
    """`a=tcp://HOST:PORT,b=…`: who is where."""

    name = "id=endpoint,…"

    def parse(self, text: str) -> dict[NodeId, Endpoint]:
        """The members, each once."""
        members: dict[NodeId, Endpoint] = {}
        for piece in endpoints.split(text):
            name, mark, endpoint = piece.partition("=")
            if not mark:
                raise ValueError(f"{piece!r} is not ID=ENDPOINT, like a=tcp://127.0.0.1:7101")
            node = NodeNameType().parse(name)
            if node in members:
                raise ValueError(f"{name} is named twice: give each member its own id")
            members[node] = EndpointType(port=endpoints.TRACKER_PORT).parse(endpoint)
        if not members:
            raise ValueError("the list is empty: write ID=ENDPOINT, separated by commas")
        if len(set(members.values())) < len(members):
            raise ValueError("two members have the same endpoint: give each its own host or port")
        return members


class NodeNameType(TextType[NodeId]):
    """The name of a node, or of a cluster: printable ASCII without blanks."""

    name = "id"

    def parse(self, text: str) -> NodeId:
        if not re.fullmatch(r"[!-~]{1,64}", text) or re.search(r"://|[=,]", text):
            raise ValueError(
                f"{text!r} is not a valid name: 1 to 64 letters, digits and punctuation, except = and ,"
            )
        return NodeId(text)


class MachineNameType(TextType[str]):
    """What people call a machine: `brave-otter`."""

    name = "name"

    def parse(self, text: str) -> str:
        """The name, in lower case."""
        if not re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", text.lower()) or len(text) > GRID_NAME_MAX:
            raise ValueError(
                f"{text!r} is not a valid name: up to {GRID_NAME_MAX} letters, digits and single dashes"
            )
        return text.lower()


class CountType(TextType[int]):
    """A number of things, at least one, written like the integers of a range."""

    name = "n"

    def parse(self, text: str) -> int:
        count = parse_integer(text)
        if count == 0:
            raise ValueError(f"the number must be at least 1, not {text}")
        return count


class KernelType(TextType[str]):
    """The name of a kernel; whether it is installed is found out when it is loaded."""

    name = "name"

    def parse(self, text: str) -> str:
        return text

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """The installed kernels."""
        from zlb.kernels import kernel_names

        return [CompletionItem(name) for name in kernel_names() if name.startswith(incomplete)]


ONE_PER_CORE = 0


class SlotsType(NumberType):
    """A number of worker threads, or `cores` (`ONE_PER_CORE`)."""

    def __init__(self) -> None:
        super().__init__(1, SLOTS_MAX)

    def parse(self, text: str) -> int:
        """The number; `ONE_PER_CORE` for as many as there are cores."""
        return ONE_PER_CORE if text == "cores" else super().parse(text)


class PercentType(NumberType):
    """A share of something, from 1 to 100 percent; the sign may be written."""

    name = "percent"

    def __init__(self) -> None:
        super().__init__(1, 100)

    def parse(self, text: str) -> int:
        return super().parse(text.strip().removesuffix("%"))


class FingerprintType(TextType[str]):
    """The fingerprint of a key, as `zlb keys show` prints it."""

    name = "key"

    def parse(self, text: str) -> str:
        """The fingerprint in lower case."""
        if not _FINGERPRINT.fullmatch(text.lower()):
            raise ValueError(f"{text!r} is not a fingerprint like abcd-efgh-2345-mnop: see zlb keys show")
        return text.lower()


class QuietType(TextType[QuietHours]):
    """`HH:MM-HH:MM`, hours of the local day; across midnight if the first is the later one."""

    name = "hh:mm-hh:mm"

    def parse(self, text: str) -> QuietHours:
        """The hours in minutes."""
        text = text.strip()
        found = _HOURS.fullmatch(text)
        if found is None:
            raise ValueError(f"{text!r} is not HH:MM-HH:MM, like 09:00-17:30 or 22:00-07:00")
        for hour, minute in ((found[1], found[2]), (found[3], found[4])):
            if int(minute) > 59 or int(hour) * 60 + int(minute) > DAY_MINUTES:
                raise ValueError(f"{text!r}: {hour}:{minute} is not a valid time")
        start, stop = (int(found[at]) * 60 + int(found[at + 1]) for at in (1, 3))
        if start in (stop, stop + DAY_MINUTES):
            raise ValueError(f"{text!r} is an empty period; for the whole day, write 00:00-24:00")
        return QuietHours(start % DAY_MINUTES, stop or DAY_MINUTES)

    def split_envvar_value(self, rv: str) -> list[str]:
        """Several in one variable, between blanks or commas."""
        return [text for text in re.split(r"[\s,]+", rv) if text]


def read_duration(text: str) -> int | None:
    """ns of a duration in which every number has its unit, or None if `text` is none."""
    if not text or len(text) > _DURATION_TEXT_MAX:
        return None
    total_ns, position = 0, 0
    while position < len(text):
        found = _PIECE.match(text, position)
        if found is None:
            return None
        whole, part, unit = found[1], found[2] or "", found[3]
        total_ns += int(whole + part) * _UNITS[unit] // 10 ** len(part)
        position = found.end()
    return total_ns


def require_bounded(duration_ns: int, text: str) -> int:
    if duration_ns <= 0:
        raise ValueError(f"the duration must be positive, not {text}")
    if duration_ns > DURATION_NS_MAX:
        raise ValueError(f"the duration must not exceed ten years, but is {text:.40}")
    return duration_ns


def point_out(error: RangeError) -> str:
    """What is wrong with a range or an integer, and where."""
    picture = error.point_out().replace("\n", "\n    ")
    return f"{error.reason}\n\n    {picture}"
