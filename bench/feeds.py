"""How many values does one source deliver, and how soon? Mosquitto does the same in the same run, if it is installed.

* tree: a process publishes a feed; 256 sinks poll it, and always want the newest value. Answers a second, and the
  processor time that the source takes for each: on a busy machine only this says what it can do.
* push: a server pushes a value every 50 ms to 100 sinks. Milliseconds from publishing to each sink. With mosquitto, a
  client publishes to the broker, which hands it on, at quality of service 0. A value has 100 bytes. A bare ZeroMQ
  socket that does nothing but send the same messages shows what no server on it can beat.
* latest: microseconds for `latest()` of a feed that another process publishes, with and without a new `Grid`.
* jitter: 1,000 sinks get a value every second. How far from a second are the times between two of them?

All sinks are plain TCP sockets in one process, so that neither side pays for a client library.
"""

import multiprocessing
import os
import select
import selectors
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
import timeit
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

import click
import zmq
from support import common

import zlb
from zlb.core.config import FeedConfig
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.drivers.bus.frames import DONTWAIT, MORE, send_part
from zlb.drivers.system.file_descriptors import raise_limit
from zlb.feeds.options import FeedOptions
from zlb.feeds.publishing import FeedPublisher, FeedReplica
from zlb.wire import codec
from zlb.wire.capabilities import CURRENT
from zlb.wire.feed_messages import FeedPoll, FeedPush, FeedSubscribe, FeedValue
from zlb.wire.messages import Hello, Welcome

TREE_SINKS, PUSH_SINKS, JITTER_SINKS = 256, 100, 1_000
PUSH_NS, JITTER_NS = 50 * MS, SECOND
VALUE_BYTES = 100
ACKNOWLEDGED = 32
"""Of so many pushes a sink acknowledges one."""
HELLO_NS = SECOND
"""How often sinks say that they are still there."""
BROKER = "mosquitto", "/usr/sbin/mosquitto"
MQTT_PORT = 18_883
LONG_FRAME = 2
"""The ZMTP flag of a frame whose size takes eight bytes."""
GREETING = b"\xff" + bytes(8) + b"\x7f\3\0NULL" + bytes(16 + 1 + 31)
READY = b"\4\x1c\5READY\x0bSocket-Type\0\0\0\6DEALER"
CONNECT, SUBSCRIBE, PUBLISH = 0x10, 0x82, 0x30
"""Types of MQTT packets. All that is sent here has fewer than 128 bytes, so that lengths take one."""

A_WELCOME, A_VALUE, A_PUSH = (codec.topic(kind) for kind in (Welcome, FeedValue, FeedPush))
"""How such messages begin."""

Arrival = tuple[int, int]
"""The number of a sink, and when the value was published that it got just now, in ns."""


def pack_now() -> bytes:
    """Return a value that says when it was published."""
    return struct.pack("<q", time.monotonic_ns()).ljust(VALUE_BYTES, b".")


def read_ns(value: bytes) -> int:
    """Return when a value was published."""
    return int(struct.unpack_from("<q", value)[0])


def serve(kind: str, every_ns: int, pipe: Connection) -> None:
    """Publish or push a feed until the pipe says so, in a process of its own."""
    raise_limit()
    if kind == "bare":
        send_bare(every_ns, pipe)
        return
    with tempfile.TemporaryDirectory() as folder, ExitStack() as ended:
        options = FeedOptions("t", state_dir=Path(folder), config=FeedConfig(children_max=TREE_SINKS))
        if kind == "tree":
            publisher = ended.enter_context(FeedPublisher(options))
            publisher.publish(pack_now())
            pipe.send(publisher.endpoint)
            before_s = time.process_time()
            pipe.recv()
            pipe.send(time.process_time() - before_s)
            return
        replica, version = ended.enter_context(FeedReplica(options)), 0
        pipe.send(replica.endpoint)
        while not pipe.poll(every_ns / SECOND):
            version += 1
            replica.publish(pack_now(), version)


def send_bare(every_ns: int, pipe: Connection) -> None:
    """Send what a server pushes to all who ever wrote, over a ROUTER without zlb, until the pipe says so."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        pipe.send(f"tcp://127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}")
        sinks, version = set[bytes](), 0
        while not pipe.poll(every_ns / SECOND):
            while router.poll(0):
                sinks.add(router.recv_multipart()[0])
            version += 1
            push = zmq.Frame(codec.encode(FeedPush("t", 1, version - 1, 1, version, 1, pack_now())))
            for sink in sinks:
                send_part(router, sink, MORE)
                send_part(router, push, DONTWAIT)


class ZlbSinks:
    """Sinks of a feed as TCP sockets that speak ZMTP 3.0 (rfc.zeromq.org/spec/23). Each says HELLO, then `request`."""

    def __init__(self, endpoint: str, count: int, request: Message) -> None:
        self.request = make_frame(request)
        self._poll = select.epoll()
        self._sinks: list[socket.socket] = []
        self._numbers: dict[int, int] = {}
        """Of sinks, by file descriptor."""
        self._hello_at = 0
        self._hellos = [
            make_frame(Hello(f"s{number}", 1, endpoint, "", "", software=CURRENT)) for number in range(count)
        ]
        host, _, port = endpoint.removeprefix("tcp://").rpartition(":")
        for number, hello in enumerate(self._hellos):
            sink = socket.create_connection((host, int(port)))
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sink.sendall(GREETING + READY)
            sink.recv(len(GREETING), socket.MSG_WAITALL)
            sink.recv(sink.recv(2, socket.MSG_WAITALL)[1], socket.MSG_WAITALL)
            sink.sendall(hello + self.request)
            self._sinks.append(sink)
            self._numbers[sink.fileno()] = number
            self._poll.register(sink, select.EPOLLIN)

    def receive(self, is_wanted: Callable[[], bool]) -> Iterator[tuple[int, bytes]]:
        """Yield the number of a sink, and a message that it gets, while `is_wanted`. Most need not be decoded."""
        while is_wanted():
            if (now := time.monotonic_ns()) >= self._hello_at:
                self._hello_at = now + HELLO_NS
                for sink, hello in zip(self._sinks, self._hellos, strict=True):
                    sink.sendall(hello)
            for descriptor, _ in self._poll.poll(0.1):
                number = self._numbers[descriptor]
                data = self._sinks[number].recv(1 << 16)
                while data:  # all messages here come whole
                    start = 9 if data[0] & LONG_FRAME else 2
                    end = start + int.from_bytes(data[1:start])
                    yield number, data[start:end]
                    data = data[end:]

    def ask_again(self, number: int) -> None:
        """Repeat the request of a sink."""
        self._sinks[number].sendall(self.request)

    def send(self, number: int, message: Message) -> None:
        """Send another message of a sink."""
        self._sinks[number].sendall(make_frame(message))

    def close(self) -> None:
        """Close all sockets."""
        self._poll.close()
        for sink in self._sinks:
            sink.close()


def make_frame(message: Message) -> bytes:
    """Return a message as it travels. ZMTP has another header for a long one."""
    body = codec.encode(message)
    if len(body) > 255:
        return b"\x02" + len(body).to_bytes(8) + body
    return bytes((0, len(body))) + body


@contextmanager
def served(kind: str, every_ns: int = 0) -> Iterator[tuple[str, Connection]]:
    """Run `serve` in a process; give its endpoint, and the pipe."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(kind, every_ns, theirs))
    process.start()
    try:
        yield ours.recv(), ours
    finally:
        with suppress(BrokenPipeError):
            ours.send(None)
        process.join()


def measure_tree(seconds: float) -> tuple[float, float]:
    """Return the values a second that one process delivers to sinks that poll as fast as they can.

    Also the microseconds of processor time that it needs for one.
    """
    poll = FeedPoll("t", 0, 0, 10 * MS, 1, 0, 1, 0, 1, 0, 0)
    with served("tree") as (endpoint, pipe):
        sinks, count, began = ZlbSinks(endpoint, TREE_SINKS, poll), 0, time.monotonic_ns()
        is_open = common.open_window(seconds)
        messages = sinks.receive(lambda: is_open(count))
        for sink, message in messages:
            if not message.startswith(A_WELCOME):  # the first polls may come before the value
                count += message.startswith(A_VALUE)
                sinks.ask_again(sink)
        took_ns = time.monotonic_ns() - began
        pipe.send(None)
        busy_s = pipe.recv()
        sinks.close()
    return count * SECOND / took_ns, 1e6 * busy_s / count


def receive_pushes(sinks: int, every_ns: int, seconds: float, kind: str = "push") -> Iterator[Arrival]:
    """Yield what a server of zlb pushes to its sinks, or a `bare` socket."""
    subscribe = FeedSubscribe("t", every_ns, 0, 0, 0, "", True)
    with served(kind, every_ns) as (endpoint, _):
        fleet = ZlbSinks(endpoint, sinks, subscribe)
        began_ns, server = time.monotonic_ns(), ""
        got, fresh, is_open = Counter[int](), 0, common.open_window(seconds)
        frames = fleet.receive(lambda: is_open(fresh // sinks))
        for sink, frame in frames:
            if not frame.startswith(A_PUSH):
                message = codec.decode(frame)
                server = message.node if isinstance(message, Welcome) else server
                continue
            published_ns = read_ns(frame[-1 - VALUE_BYTES : -1])  # behind the value is one octet
            if published_ns >= began_ns:  # else it was there before
                fresh += 1
                yield sink, published_ns
            got[sink] += 1
            if not got[sink] % ACKNOWLEDGED:
                push = codec.decode(frame)
                assert isinstance(push, FeedPush)
                stamp = push.incarnation, push.version, push.epoch
                fleet.send(sink, FeedSubscribe("t", every_ns, *stamp, server))
        fleet.close()


def measure_latest() -> dict[str, float]:
    """Return the microseconds of each way to read a feed, in the default state directory of an empty home."""
    program = "import sys, zlb; zlb.Grid().feed('best').publish(42.5); sys.stdin.read()"
    with tempfile.TemporaryDirectory() as home:
        os.environ["HOME"] = home
        for name in ("ZLB_STATE_DIR", "XDG_STATE_HOME"):
            os.environ.pop(name, None)
        with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE):
            feed = zlb.Grid().feed("best")
            assert feed.latest(timeout=60) == 42.5
            ways: dict[str, Callable[[], object]] = {
                "latest()": feed.latest,
                "Grid().feed(name).latest()": lambda: zlb.Grid().feed("best").latest(),
            }
            return {
                name: 1e3 * statistics.median(timeit.repeat(read, number=1000, repeat=21))
                for name, read in ways.items()
            }


# ---- mosquitto


def publish_mqtt(every_ns: int, pipe: Connection) -> None:
    """Publish values until the pipe says so, in a process of its own."""
    client = dial_mqtt("publisher")
    while not pipe.poll(every_ns / SECOND):
        client.sendall(bytes((PUBLISH, 3 + VALUE_BYTES, 0, 1)) + b"t" + pack_now())


def dial_mqtt(name: str) -> socket.socket:
    """Return a connection with the broker."""
    client = socket.create_connection(("127.0.0.1", MQTT_PORT))
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    body = b"\0\4MQTT\4\2\0\0" + struct.pack(">H", len(name)) + name.encode()
    client.sendall(bytes((CONNECT, len(body))) + body)
    assert client.recv(4, socket.MSG_WAITALL)[3] == 0, "the broker refused a client"
    return client


def receive_mqtt(broker: str, sinks: int, every_ns: int, seconds: float) -> Iterator[Arrival]:
    """Yield what mosquitto hands on to its subscribers."""
    with ExitStack() as ended, selectors.DefaultSelector() as selector:
        server = ended.enter_context(
            subprocess.Popen(
                [broker, "-p", str(MQTT_PORT)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
        )
        ended.callback(server.terminate)
        while server.poll() is None:
            with suppress(ConnectionRefusedError):
                dial_mqtt("first").close()
                break
        for number in range(sinks):
            sink = ended.enter_context(dial_mqtt(f"s{number}"))
            sink.sendall(bytes((SUBSCRIBE, 6, 0, 1, 0, 1)) + b"t\0")
            sink.recv(5, socket.MSG_WAITALL)
            selector.register(sink, selectors.EVENT_READ, number)
        ours, theirs = multiprocessing.Pipe()
        publisher = multiprocessing.get_context("spawn").Process(target=publish_mqtt, args=(every_ns, theirs))
        publisher.start()
        selector.select()  # the publisher has begun
        count, is_open = 0, common.open_window(seconds)
        while is_open(count):
            for key, _ in selector.select(0.1):
                packet = key.fileobj.recv(5 + VALUE_BYTES, socket.MSG_WAITALL)  # type: ignore[union-attr]
                count += 1
                yield key.data, read_ns(packet[5:])
        ours.send(None)
        publisher.join()


# ---- figures


def find_delays_ms(arrivals: Iterator[Arrival]) -> list[float]:
    """Return the milliseconds from publishing to each sink."""
    return [(time.monotonic_ns() - published_ns) / MS for _, published_ns in arrivals]


def find_jitter(arrivals: Iterator[Arrival], every_ns: int) -> list[float]:
    """Return by how many per cent of a period the times between two values of a sink differ from it."""
    last: dict[int, int] = {}
    off = []
    for sink, _ in arrivals:
        now = time.monotonic_ns()
        if sink in last:
            off.append(100 * abs(now - last[sink] - every_ns) / every_ns)
        last[sink] = now
    return off


@click.command()
@common.options(3, 5.0, "Of each measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    """Measure the feeds of zlb, and mosquitto beside them."""
    raise_limit()
    broker = next(filter(None, map(shutil.which, BROKER)), None)
    results: dict[str, list[float]] = {}

    def note(name: str, value: float) -> None:
        results.setdefault(name, []).append(value)

    def note_delays(name: str, receive: Callable[[], Iterator[Arrival]]) -> None:
        delays = find_delays_ms(receive())
        note(f"{name}: p50, ms", statistics.median(delays))
        note(f"{name}: p99, ms", statistics.quantiles(delays, n=100)[98])

    for _ in range(rounds):
        values, busy_us = measure_tree(seconds)
        note("tree: values/s from one process", values)
        note("tree: processor time for a value, us", busy_us)
        note_delays("push", lambda: receive_pushes(PUSH_SINKS, PUSH_NS, seconds))
        note_delays("ZeroMQ alone", lambda: receive_pushes(PUSH_SINKS, PUSH_NS, seconds, "bare"))
        if broker is not None:
            note_delays("mosquitto", lambda: receive_mqtt(broker, PUSH_SINKS, PUSH_NS, seconds))
        off = find_jitter(receive_pushes(JITTER_SINKS, JITTER_NS, 3 + seconds), JITTER_NS)
        note("push: jitter p99 at 1,000 sinks, % of the period", statistics.quantiles(off, n=100)[98])
    for name, took_us in measure_latest().items():  # last, because its follower stays in this process
        note(f"{name}, us", took_us)
    if broker is None:
        print("mosquitto is not installed, and so not measured")
    summary = {name: common.median_spread(values) for name, values in results.items()}
    rows = [
        (name, f"{one['median']:,.2f} ({one['min']:,.2f} - {one['max']:,.2f})")
        for name, one in summary.items()
    ]
    common.print_table(("", "median"), rows)
    if save:
        common.record(
            "feeds", {"rounds": rounds, "seconds": seconds}, {"rounds": results, "summary": summary}
        )


if __name__ == "__main__":
    main()
