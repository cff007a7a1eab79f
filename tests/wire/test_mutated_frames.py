"""Frames that somebody has damaged on purpose: the codec refuses them in one way, and a bus outlives them.

`pytest tests/wire/test_mutated_frames.py --frames 10000000` takes some minutes. What was ever found is in `FOUND`.
"""

import random
from collections.abc import Iterator
from contextlib import closing

import pytest
import zmq

from tests.support.sample_messages import SAMPLES
from zlb.core.endpoints import parse, with_key
from zlb.core.errors import RemoteProtocolError
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.curve import CurveKey, new_curve_key
from zlb.protocols.membership.admission import Admission
from zlb.wire import codec
from zlb.wire.messages import ErrorReply, Hello

FRAMES = [encode(one) for one in SAMPLES for encode in (codec.encode, codec.encode_keyed)]
FOUND: tuple[bytes, ...] = (
    codec.encode(Hello("p", 1, "", "", ""))[:4],  # a header without a body
    codec.SIGNATURE + b"\x01\x01" + b"\x91" * 5_000,  # nested deeper than any stack
    codec.SIGNATURE + b"\x01\x01\xdf\xff\xff\xff\xff",  # a map of 2**32 - 1 entries that are not there
)
"""Frames that a decoder may stumble over."""
BOUNDARIES = bytes(
    (0x00, 0x7F, 0x80, 0x90, 0xC0, 0xC1, 0xC4, 0xC6, 0xCB, 0xCF, 0xD9, 0xDB, 0xDC, 0xDD, 0xDF, 0xFF)
)
"""Bytes that begin another type, or a length, in MessagePack."""
LAST = 233
"""A protocol version that nobody speaks: its refusal says that all frames before it were read."""


def mutate(rng: random.Random) -> bytes:
    """Damage a frame as chance will have it: bytes changed, cut off, repeated, or of two frames."""
    frame = bytearray(FRAMES[int(rng.random() * len(FRAMES))])
    for _ in range(1 + int(rng.random() * 3)):
        at, how = int(rng.random() * len(frame)), rng.random()
        if how < 0.4:
            frame[at] = BOUNDARIES[int(rng.random() * len(BOUNDARIES))]
        elif how < 0.7:
            frame[at] = int(rng.random() * 256)
        elif how < 0.8:
            del frame[max(at, 1) :]
        elif how < 0.9:
            frame[at:at] = frame[at : at + 16]
        else:
            frame[at:] = FRAMES[int(rng.random() * len(FRAMES))][at:] or b"\0"
    return bytes(frame)


def test_a_damaged_frame_is_a_message_or_refused(pytestconfig: pytest.Config) -> None:
    rng, refused = random.Random(1), 0
    for frame in FOUND:
        with pytest.raises(RemoteProtocolError):
            codec.decode(frame)
    count = pytestconfig.getoption("--frames")
    for _ in range(count):
        try:
            codec.decode(mutate(rng))
        except RemoteProtocolError:
            refused += 1
    assert count / 10 < refused < count, "else the frames are not damaged, or all of them to pieces"


@pytest.fixture(params=["without keys", "a stranger's key"])
def listener(request: pytest.FixtureRequest) -> Iterator[Bus]:
    """A node that strangers reach; those with keys are no members."""
    context = zmq.Context[zmq.Socket[bytes]]()
    keys, listen = None, Endpoint("tcp://127.0.0.1:*")
    if "key" in request.param and "without" not in request.param:
        own = new_curve_key()
        keys, listen = Keys(own, Admission(bytes(32), lambda *_: False)), with_key(listen, own.public)
    with closing(Bus(NodeId("p"), context, listen, None, keys=keys)) as bus:
        yield bus
    context.destroy(linger=0)


def connect(listener: Bus, mine: CurveKey) -> zmq.Socket[bytes]:
    """Reach it with nothing but ZeroMQ."""
    assert listener.listen is not None
    stranger = zmq.Context.instance().socket(zmq.DEALER)
    stranger.linger = 0
    parts = parse(listener.listen)
    if parts.key:
        stranger.curve_serverkey = parts.key
        stranger.curve_publickey, stranger.curve_secretkey = mine
    stranger.connect(f"tcp://{parts.address}")
    return stranger


def test_a_bus_outlives_damaged_frames(listener: Bus, pytestconfig: pytest.Config) -> None:
    rng = random.Random(2)
    with closing(connect(listener, new_curve_key())) as stranger:
        for _ in range(max(10, pytestconfig.getoption("--frames") // 10_000)):
            for _ in range(100):
                stranger.send(mutate(rng))
            stranger.send(codec.SIGNATURE + bytes((LAST, 1)))
            while not is_last_refused(stranger):
                for socket, _ in listener.poller.poll(10):
                    for _ in listener.receive(socket):
                        pass
    assert listener.counts["MALFORMED"]


def is_last_refused(stranger: zmq.Socket[bytes]) -> bool:
    """Whether the answer to the last frame of a batch has come."""
    while stranger.poll(0):
        answer = codec.decode(stranger.recv())  # a damaged frame may still be valid, and get its usual answer
        if isinstance(answer, ErrorReply) and f"version {LAST}," in answer.detail:
            return True
    return False
