"""The bytes of every message, as other nodes depend on them, and what becomes of bytes that were damaged on the way.

`wire.txt` holds `name hex repr` lines. A changed line is a change of the protocol: say so in docs/protocol.md, then
`pytest --rewrite`.
"""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import Raw, msgpack
from msgspec.structs import astuple

from tests.support.sample_messages import (
    SAMPLES,
)
from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.core.message import Message
from zlb.protocols.membership.permissions import OPERATION_OF
from zlb.wire import messages as m
from zlb.wire import tracker_messages as t
from zlb.wire.codec import KEYED_VERSION, KINDS, SIGNATURE, VERSION, decode, encode, encode_keyed

WIRE = Path(__file__).with_name("wire.txt")


def show(message: Message) -> str:
    """The content of a file is a view, which shows its address: put what it has in all samples."""
    return re.sub("<memory at [^>]+>", repr(b"data"), repr(message))


def lines() -> list[str]:
    seen: Counter[str] = Counter()
    found = []
    for message in SAMPLES:
        name = type(message).__name__
        seen[name] += 1
        found.append(f"{name}/{seen[name]} {encode(message).hex()} {message!r}")
    return found


@pytest.fixture(scope="module")
def golden(request: pytest.FixtureRequest) -> list[tuple[str, bytes, str]]:
    if request.config.getoption("--rewrite"):
        WIRE.write_text("\n".join(lines()) + "\n")
    rows = [line.split(" ", 2) for line in WIRE.read_text().splitlines()]
    return [(name, bytes.fromhex(packed), shown) for name, packed, shown in rows]


def test_every_kind_has_a_line(golden: list[tuple[str, bytes, str]]) -> None:
    assert {name.split("/")[0] for name, _, _ in golden} == {kind.__name__ for kind in KINDS.values()}


def test_messages_have_the_bytes_they_had(golden: list[tuple[str, bytes, str]]) -> None:
    assert lines() == [f"{name} {packed.hex()} {shown}" for name, packed, shown in golden]


def test_bytes_mean_what_they_meant(golden: list[tuple[str, bytes, str]]) -> None:
    assert [decode(packed) for _, packed, _ in golden] == SAMPLES
    assert [show(decode(packed)) for _, packed, _ in golden] == [shown for _, _, shown in golden]


def test_frames_begin_with_signature_version_and_kind(golden: list[tuple[str, bytes, str]]) -> None:
    numbers = {kind.__name__: number for number, kind in KINDS.items()}
    for name, packed, _ in golden:
        assert packed[:4] == SIGNATURE + bytes([VERSION, numbers[name.split("/")[0]]])


def test_links_with_keys_have_the_same_bytes_but_for_the_version() -> None:
    for message in SAMPLES:
        plain, keyed = encode(message), encode_keyed(message)
        assert keyed == plain[:2] + bytes([KEYED_VERSION]) + plain[3:]
        assert decode(keyed) == message


def test_the_table_of_roles_has_every_kind() -> None:
    """A new message needs a line in protocols/membership/permissions.py: which operation is it part of?"""
    assert set(OPERATION_OF) == set(KINDS.values())


SHORTER = {
    m.Hello: "cluster, history, software, founders, accepts_circuits, wants_circuits, is_spare, is_service",
    m.Welcome: "cluster, history, software, founders, relayed, full_at, accepts_circuits, trackers",
    m.ErrorReply: "elsewhere",
    m.JobAdvert: "epoch, priority, ancestors",
    m.TaskRequest: "epoch, slots, rtt_ns, team, only_spec",
    m.TaskReport: "epoch, bans, has_volunteers, warnings",
    m.TaskAck: "kept, bans",
    t.TrackerReply: "history, trackers",
    t.Roster: "history, since, removed",
}
"""Fields that came later: frames of before lack them."""


@pytest.mark.parametrize("kind", SHORTER, ids=lambda kind: kind.__name__)
def test_frames_of_before_trackers_mean_what_they_meant(kind: type[Message]) -> None:
    later = SHORTER[kind].split(", ")
    assert list(kind.__struct_fields__[-len(later) :]) == later
    said = [message for message in SAMPLES if type(message) is kind]
    usual = [message for message in said if astuple(message)[-len(later) :] == kind.__struct_defaults__]
    assert 0 < len(usual) < len(said)
    for message in usual:
        fields = [Raw(msgpack.encode(field)) for field in astuple(message)[: -len(later)]]
        assert decode(encode(message)[:4] + msgpack.encode(fields)) == message


def damaged(frame: bytes) -> Iterator[bytes]:
    """Every truncation, every single bit flipped, one octet too many."""
    for size in range(len(frame)):
        yield frame[:size]
    for at in range(8 * len(frame)):
        flipped = bytearray(frame)
        flipped[at // 8] ^= 1 << at % 8
        yield bytes(flipped)
    yield frame + b"\0"


def test_damage_decodes_or_raises_the_one_error(golden: list[tuple[str, bytes, str]]) -> None:
    tried = refused = 0
    for _, packed, _ in golden:
        for frame in damaged(packed):
            tried += 1
            try:
                assert isinstance(decode(frame), Message)
            except RemoteProtocolError as error:
                refused += 1
                assert error.code in ErrorCode and error.detail  # noqa: PT017
    assert tried > 8_000 and 0 < refused < tried


def test_truncations_never_decode(golden: list[tuple[str, bytes, str]]) -> None:
    for _, packed, _ in golden:
        for size in range(len(packed)):
            with pytest.raises(RemoteProtocolError):
                decode(packed[:size])
