"""What clients and operators do to a site. Each step asserts what its clients must see."""

import json
import signal
import threading
import time
from contextlib import ExitStack, closing, suppress
from zlib import crc32

import psutil

from tests.modes.gateways.backends import make_bytes, make_frame, read_slowly
from tests.modes.gateways.line_steps import (
    UPGRADE,
    flood_dead_pool,
    keep_sessions,
    query_models,
    share_addresses,
)
from tests.modes.gateways.site import BROKEN, HOST, GatewayProcess, make_prompt, receive, send, serve_apart
from tests.support.processes import ENOUGH_S, LOOK_S
from tests.support.waiting import wait_until
from zlb.protocols.gateway.arbiter_choice import JOIN_NS

SEGMENTS = (
    *("v1", "v1", "other", "admin", "%761", "", ".", "..", "..", "%2e%2E", ".%2e", "..;", "..;a", ";"),
    *("a#", "a?", "a%2Fb", "..%2f..", "..\\admin", "..%5Cadmin", "a%23", "a\\b"),
)
HARMLESS = "//v1/a", "/v1/a%2Fb", "/%761/a", "/v1/a/../b", "/v1/./a", "/v1/a..b;c", "/v1?a=/../..", "/v1/%23"
MEMORY_GROWTH_MAX = 100 << 20


def draw_size(rng):
    return rng.choice([rng.randint(2, 2000), rng.randint(60_000, 70_000), rng.randint(800_000, 2_500_000)])


def transfer(site, rng):
    """Every byte arrives as over a direct connection, or the client can tell that it has not."""

    def compare(gateway, request, pause_s, plan):
        reply = site.ask(gateway, *request, pause_s=pause_s, **plan)
        if plan["ending"] in ("cut", "reset"):
            assert reply == BROKEN or reply.status == 502, f"bytes: {reply} looks whole: {plan}"
        else:
            direct = site.ask(site.main[0], *request, direct=True, **plan)
            assert reply == direct != BROKEN, f"bytes: {reply}, but directly {direct}: {plan}"

    clients = []
    for _ in range(10):
        framing = rng.choice(["length", "chunks", "eof"])
        endings = ["close", "notify", "reset"] + ([] if framing == "eof" else ["keep", "keep", "cut"])
        plan = {"size": draw_size(rng), "framing": framing, "ending": rng.choice(endings)}
        prompt = make_prompt(draw_size(rng))
        body = rng.choice([None, prompt, [prompt[:-7], prompt[-7:]]])
        request = body, "/v1/chat", rng.choice([{}, {"Expect": "100-continue"}])
        clients.append(site.later(compare, rng.choice(site.gateways), request, rng.choice([0, 0.01]), plan))
    for client in clients:
        client.result()


def ignore_uploads(site, rng):
    """An unread upload causes a reset. The response is whole if the backend has ended it before."""
    count = 6 if site.setup.client_tls else 60  # over TLS, a close may linger for 5 s
    for ending in rng.choices(["shutdown", "reset"], k=count):
        plan = {"ignores_upload": True, "framing": "eof", "ending": ending}
        with closing(site.connect(rng.choice(site.gateways))) as link:
            with suppress(OSError):  # the response tells
                send(link, make_prompt(2_000_000), **plan)
            reply = receive(link)
        assert (reply.status == 200) == (ending == "shutdown"), f"bytes: {reply} after a {ending}"


def report_busy(site, rng):
    """A backend whose check answers 503 while it works is not loading, so requests do not wait for the check."""
    gateway = rng.choice(site.gateways)
    for backend in site.main:
        backend.gate.clear()
    slots = site.setup.slots * len(site.main)
    clients = [site.later(site.ask, gateway, make_prompt(), held=True) for _ in range(slots + 1)]
    wait_until(lambda: sum(len(backend.working) for backend in site.main) == slots)
    for backend in site.main:
        backend.reports_busy, backend.checks = True, 0
    wait_until(lambda: all(backend.checks > len(site.gateways) for backend in site.main))
    for backend in site.main:
        backend.gate.set()
    for client in clients:
        assert client.result().status == 200, f"busy: {client.result()}"
    for backend in site.main:
        backend.reports_busy = False


def leave_midway(site, rng):
    """Clients leave during uploads and downloads. `check_resources` finds what that leaks."""
    for _ in range(12):
        with closing(site.connect(rng.choice(site.gateways))) as link:
            if rng.random() < 0.5:
                send(link, make_prompt(draw_size(rng)), headers={"Content-Length": "9000000"})
            else:
                send(link, size=draw_size(rng))
                link.getresponse().close()


def use_websockets(site, rng):
    """The last frame arrives whole, although its sender closes at once."""

    def talk(gateway, name, size, is_upload):
        with closing(site.connect(gateway)) as link:
            send(link, headers=UPGRADE, name=name, size=size, is_upload=is_upload)
            with link.sock.makefile("rb") as stream:
                assert b" 101 " in stream.readline()
                while stream.readline().strip():
                    pass
                if not is_upload:
                    assert read_slowly(stream) == make_frame(size), "bytes: a WebSocket has lost its end"
                    return
            link.sock.sendall(make_frame(size))
        whole = name, crc32(make_frame(size))
        wait_until(lambda: any(whole in backend.names for backend in site.backends))

    drawn = [(rng.choice(site.gateways), rng.random(), draw_size(rng), number % 2) for number in range(6)]
    for client in [site.later(talk, *arguments) for arguments in drawn]:
        client.result()


def ask_odd_targets(site, rng):
    """The backends complain of what is not theirs."""
    allowed = {200, 400, 404} if "path" in site.setup.pools else {200, 404}
    with closing(site.connect(rng.choice(site.gateways))) as link:
        for _ in range(80):
            segments = [rng.choice(SEGMENTS[:7]), *rng.choices(SEGMENTS, k=rng.randint(1, 3))]
            target = "/" + "/".join(segments) + rng.choice(["", "/v1", "/../v1", "/../../v1"])
            send(link, None, target, {"Host": rng.choice([HOST, HOST, "other.example", "unlisted.example"])})
            assert receive(link).status in allowed, target
        for target in HARMLESS:
            send(link, None, target)
            assert receive(link).status == 200, f"path: {target} is refused"


def log_in(site, rng):
    """Users and a stranger take turns. Each sees what a connection of their own with a backend shows."""
    gateway = rng.choice(site.gateways)
    scheme = rng.choice(["NTLM", "Negotiate", "ntlm"])
    names = "first", "second", "stranger"
    logged_in = set()
    with ExitStack() as stack:
        links = {
            name: [stack.enter_context(closing(site.connect(server))) for server in (gateway, site.main[0])]
            for name in names
        }
        for name in rng.choices(names, k=20):
            headers = {}
            if name != "stranger" and name not in logged_in:
                headers[rng.choice(["Authorization", "authorization"])] = f"{scheme} {name}"
            for link in links[name]:
                send(link, make_prompt(), headers=headers, login=True)
            reply, direct = map(receive, links[name])
            assert reply == direct, f"login: {name} got {reply}, but directly {direct}"
            if reply.status == 200:
                logged_in.add(name)
    assert site.ask(gateway, make_prompt(), login=True).status == 401, "login: it has outlived its client"


def name_models(site, rng):
    gateway = rng.choice(site.gateways)
    for body, status in (
        (make_prompt(draw_size(rng), "other"), 200),
        (b'{"a": {"model": "main"}, "b": "\\"model\\": 1", "mod\\u0065l": "oth\\u0065r"}', 200),
        (make_prompt(draw_size(rng), "unknown"), 404),
        (b'{"model": "main", "%b": "other"}' % rng.choice([b"model", b"MODEL", b"\\u006dodel"]), 400),
        (rng.choice([b"{}", b"[]", b'{"model": 1}', b'{"model": "main"', b'{"a":' + b"[" * 99_999]), 400),
    ):
        reply = site.ask(gateway, body)
        assert reply.status == status, f"model: {reply} for {body[-60:]}"
        assert status == 200 or json.loads(reply.body)["error"]["message"]
    assert site.ask(gateway, None, "/v1/models", {"Authorization": "Bearer wrong"}).status == 401
    assert site.ask(gateway, None, "/v1/models/unknown").status == 404


def overload(site, rng):
    """Clients leave the queue and their slots, while the backends work on."""

    def begin(size, **plan):
        link = site.enter_context(closing(site.connect(rng.choice(site.gateways))))
        send(link, make_prompt(size), held=True, **plan)
        return link

    for backend in site.main:
        backend.gate.clear()
    running = [begin(1) for _ in range(site.setup.slots * len(site.main))]
    wait_until(lambda: sum(len(backend.working) for backend in site.main) == len(running))
    impatient = [begin(rng.choice([1, 70_000, 100_000]), name="gone") for _ in range(5)]
    patient = [begin(rng.choice([1, 100_000])) for _ in range(3)]
    site.await_status(all_queued=8)
    if "model" in site.setup.pools:
        assert site.ask(site.gateways[0], make_prompt(model="other")).status == 200
        listed = json.loads(site.ask(site.gateways[-1], None, "/v1/models").body)
        assert [model["id"] for model in listed["data"]] == ["main", "other"]
    for link in impatient + running:
        link.close()
        for gateway in site.gateways:  # gives it the time to notice
            gateway.read_status()
    for backend in site.main:
        backend.gate.set()
    for link in patient:
        with closing(link):
            assert receive(link).status == 200
    assert not any("gone" in backend.names for backend in site.main), "limit: a client that left was served"


def restart_backends(site, rng):
    """With slots, requests wait for a backend that restarts and loads. Without, failed uploads leave no memory."""
    for backend in site.main:
        backend.stop()
    wait_until(lambda: not any(backend.connections for backend in site.main))
    site.await_status(all_queued=0)
    waiting = []
    if site.setup.slots:
        waiting = [
            site.later(site.ask, rng.choice(site.gateways), make_prompt(draw_size(rng))) for _ in range(4)
        ]
        wait_until(lambda: waiting[0].done() or site.gateways[0].read_status()["all_queued"] == 4)
    else:
        for _ in range(20):
            assert site.ask(rng.choice(site.gateways), make_prompt(300_000)).status == 502
    loads = site.setup.slots and site.setup.checks
    if loads:
        refusals = [f"connect to 127.0.0.1:{backend.port}" for backend in site.main]
        wait_until(lambda: all(text in one.log.read_text() for one in site.gateways for text in refusals))
    for backend in site.main:
        backend.is_loading, backend.checks = loads, 0
        backend.start()
    wait_until(lambda: not loads or all(backend.checks for backend in site.main))
    for backend in site.main:
        backend.is_loading = False
    for client in waiting:
        assert client.result().status == 200, f"restart: {client.result()}"


def replace_gateway(site, rng):
    """A successor takes the port over, while one client has a stream open and others keep connecting."""
    old = rng.choice(site.gateways)
    is_over = threading.Event()

    def keep_asking():
        while not is_over.wait(LOOK_S):
            assert site.ask(old, make_prompt()).status == 200, "restart: a request has failed"

    def is_listening():
        links = old.usage.net_connections("tcp4")
        return any(link.status == psutil.CONN_LISTEN and link.laddr.port == old.port for link in links)

    for backend in site.main:
        backend.gate.clear()
    with closing(site.connect(old)) as link, ExitStack() as stack:
        stack.callback(is_over.set)
        send(link, make_prompt(), size=5000, framing="chunks", pauses=True)
        stream = link.getresponse()
        eligible_at = time.monotonic_ns() + JOIN_NS
        site.gateways.append(GatewayProcess(site, old.port))
        assert not site.setup.slots or time.monotonic_ns() > eligible_at, (
            "ready: it cannot be the arbiter yet"
        )
        site.gateways.remove(old)
        clients = [site.later(keep_asking) for _ in range(3)]
        old.process.send_signal(signal.SIGTERM)
        wait_until(lambda: not is_listening())
        for backend in site.main:
            backend.gate.set()
        assert stream.read() == make_bytes(5000), "restart: a stream was cut"
        link.close()
        assert old.process.wait(ENOUGH_S) == 0
    for client in clients:
        client.result()


def fail_successor(site, rng):
    """A successor that cannot start never says that it is ready."""
    old = rng.choice(site.gateways)
    taken = rng.choice(["status", "agent-checks"])
    new = GatewayProcess(site, old.port, taken={taken: old.status_port})
    said = new.log.read_text()
    assert "cannot listen" in said and "leads to" not in said, f"ready: {said}"


def fail_sessions(site, rng):
    """A session finds the one backend that works, even if it is its last choice."""
    with serve_apart(site, [""] * rng.randint(3, 4), "--sticky=address") as (gateway, backends, _):
        for name in range(len(backends)):
            replies = (site.ask(gateway, make_prompt(), name=name) for _ in range(100))
            assert any(reply.status == 200 for reply in replies), "session: it stays with a failed backend"
            for backend in backends:
                backend.is_failing = bool(backend.names)


def drain_login(site, rng):
    """A login does not keep its client on a backend that drains."""
    headers = {"Authorization": f"{rng.choice(['NTLM', 'Negotiate'])} user"}
    with serve_apart(site, ["", ""]) as (gateway, backends, file), closing(site.connect(gateway)) as link:
        send(link, headers=headers)
        assert receive(link).status == 200
        unused, used = sorted(backends, key=lambda backend: len(backend.names))
        file.write_text(f"{unused.line}\n{used.line} drain\n")
        wait_until(lambda: any(one["state"] == "draining" for one in gateway.read_status()["servers"]))
        send(link, headers=headers)
        assert receive(link).status == 200 and unused.names, "login: it prevents draining"


def send_lax_json(site, rng):
    """A listed model never goes to the line without one, whatever else Python or JavaScript has encoded."""
    with serve_apart(site, ["main", ""]) as (gateway, (_, fallback), _):
        for value in float("nan"), -float("inf"), "\ud83d", "\udc80":
            fields = rng.sample([("model", "main"), ("prompt", value)], 2)
            reply = site.ask(gateway, json.dumps(dict(fields)).encode())
            assert reply.status in (200, 400) and not fallback.names, f"model: {fields} went astray"


def load_silently(site, rng):
    """A backend that has said that it loads is not ready just because a later check times out."""
    with serve_apart(site, [""], "--slots=1", "--check=/health") as (gateway, (backend,), _):
        backend.is_loading, backend.checks = True, 0
        wait_until(lambda: backend.checks >= 3)
        backend.ignores_checks, backend.checks = True, 0
        client = site.later(site.ask, gateway, make_prompt(draw_size(rng)))
        wait_until(lambda: backend.checks >= 3)
        backend.is_loading = backend.ignores_checks = False
        assert client.result().status == 200, f"restart: {client.result()}"


def stall_checks(site, rng):
    """A session stays on a backend that is too busy to accept two checks."""
    options = "--slots=1", "--check=/health", "--sticky=address"
    with serve_apart(site, [""] * rng.randint(2, 3), *options, tls=site.main[0].tls) as (
        gateway,
        backends,
        _,
    ):
        wait_until(lambda: all(backend.checks >= 2 for backend in backends))
        assert site.ask(gateway).status == 200
        (used,) = (backend for backend in backends if backend.names)
        used.stalls = 2
        wait_until(lambda: not used.stalls)
        assert site.ask(gateway).status == 200 and len(used.names) == 2, "session: a slow check has moved it"


def crash_beside_spare(site, rng):
    """A request that a backend has failed does not wait for another that is out of service."""
    with serve_apart(site, [""] * 3, "--slots=1") as (gateway, (used, drained, stopped), file):
        stopped.stop()
        file.write_text(f"{used.line}\n{drained.line} drain\n{stopped.line}\n")
        wait_until(lambda: any(one["state"] == "draining" for one in gateway.read_status()["servers"]))
        reply = site.ask(gateway, crashes=True, ending=rng.choice(["close", "reset"]))
        assert reply.status == 502, f"retry: {reply}"


def await_free_slots(site):
    def count_requests():
        return sum(
            server["all_requests"] + server["all_websockets"]
            for gateway in site.gateways
            for server in gateway.read_status()["servers"]
        )

    site.await_status(all_queued=0)
    wait_until(lambda: not count_requests())


def check_resources(site):
    """Descriptors and memory return once the backends have closed their idle connections."""
    for backend in site.backends:
        backend.stop()
    ports = {server.port for server in site.backends + site.gateways}

    def has_leak(gateway):
        links = [link for link in gateway.usage.net_connections("tcp4") if link.raddr]
        is_open = any({link.laddr.port, link.raddr.port} & ports for link in links)
        further = gateway.usage.num_fds() - gateway.first_descriptors
        return is_open or further > 8  # links with later gateways take some

    wait_until(lambda: not any(map(has_leak, site.gateways)))
    for gateway in site.gateways:
        growth = gateway.usage.memory_info().rss - gateway.first_memory
        assert growth < MEMORY_GROWTH_MAX, f"memory: {growth >> 20} MiB more than at the start"


STEPS = {
    step.__name__: step
    for step in (
        *(transfer, leave_midway, use_websockets, ask_odd_targets, log_in),
        *(name_models, overload, restart_backends, replace_gateway, ignore_uploads, report_busy),
        *(fail_sessions, drain_login, send_lax_json, load_silently, stall_checks, crash_beside_spare),
        *(share_addresses, query_models, keep_sessions, flood_dead_pool, fail_successor),
    )
}
