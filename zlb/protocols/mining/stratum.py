"""The syntax of Stratum v1: one JSON-RPC object per line. Invalid input raises `StratumError` and nothing else."""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from zlb.core.limits import MERKLE_DEPTH_MAX
from zlb.protocols.mining.headers import HeaderTemplate

Hex = Annotated[str, Meta(pattern=r"^(?:[0-9a-fA-F]{2})*+\Z")]
Hex4 = Annotated[str, Meta(pattern=r"^[0-9a-fA-F]{1,8}\Z")]
Hex32 = Annotated[str, Meta(pattern=r"^[0-9a-fA-F]{64}\Z")]
Label = Annotated[str, Meta(max_length=256)]
MessageId = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)] | Label | None


class StratumError(Exception):
    """The connection cannot continue."""


class RejectCode(IntEnum):
    OTHER = 20
    STALE = 21
    DUPLICATE = 22
    LOW_DIFFICULTY = 23
    UNAUTHORIZED = 24
    NOT_SUBSCRIBED = 25


class StratumMessage(Struct):
    """A request or notification if it has a method, otherwise a response."""

    id: MessageId = None
    method: Label | None = None
    params: Any = None
    result: Any = None
    error: Any = None
    reject_reason: Any = msgspec.field(default=None, name="reject-reason")


class StratumParams(Struct, array_like=True):
    """Positional parameters. Surplus ones are ignored."""


class DifficultyParams(StratumParams):
    difficulty: Annotated[float, Meta(gt=0, le=1e60)]


class NotifyParams(StratumParams):
    job: Label
    previous: Hex32
    before: Hex
    after: Hex
    branch: Annotated[list[Hex32], Meta(max_length=MERKLE_DEPTH_MAX)]
    version: Hex4
    bits: Hex4
    time: Hex4
    clean: bool = False

    @classmethod
    def of(cls, job: str, work: HeaderTemplate, clean: bool) -> NotifyParams:
        version, bits, time = (f"{number:08x}" for number in (work.version, work.bits, work.time))
        previous, branch = _swap_words(work.previous).hex(), [sibling.hex() for sibling in work.branch]
        return cls(job, previous, work.before.hex(), work.after.hex(), branch, version, bits, time, clean)

    def to_template(self) -> HeaderTemplate:
        previous, before, after = map(bytes.fromhex, (self.previous, self.before, self.after))
        numbers = (int(text, 16) for text in (self.version, self.bits, self.time))
        branch = tuple(map(bytes.fromhex, self.branch))
        return HeaderTemplate(_swap_words(previous), before, after, branch, *numbers)


class StratumStream:
    """Frames the messages of one connection. It buffers at most one line of `line_bytes_max`."""

    def __init__(self, line_bytes_max: int) -> None:
        self._line_bytes_max = line_bytes_max
        self._input = bytearray()
        self._is_blank = True
        self._output = bytearray()

    def receive(self, data: bytes) -> Iterator[StratumMessage]:
        for piece in data.splitlines(keepends=True):
            if len(self._input) + len(piece) > self._line_bytes_max:
                raise StratumError(f"a line is longer than {self._line_bytes_max:,} bytes")
            self._input += piece
            self._is_blank &= piece.isspace()
            if piece.endswith(b"\n") and not self._is_blank:  # blank lines count towards the next one
                line, self._input, self._is_blank = self._input, bytearray(), True
                yield _decode(line)

    def send(self, **fields: object) -> None:
        self._output += msgspec.json.encode(fields) + b"\n"

    def take_output(self) -> bytes:
        output, self._output = bytes(self._output), bytearray()
        return output


def read_params[T](value: object, kind: type[T], what: str | None) -> T:
    """Validate parameters or a result. Numbers may be quoted, as some pools do."""
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        where = str(error).partition(" - at ")[2]
        raise StratumError(f"malformed {what}{where and ' at '}{where}") from None


def _decode(line: bytearray) -> StratumMessage:
    try:
        return msgspec.json.decode(line, type=StratumMessage)
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        raise StratumError(
            "a line is not a Stratum message"
        ) from None  # never quoted: it may hold a password


def _swap_words(data: bytes) -> bytes:
    return struct.pack("<8I", *struct.unpack(">8I", data))
