"""Steps that draw a backend list of their own. Each request must get what its own line says."""

import json
import resource
from contextlib import ExitStack, closing, suppress
from itertools import product
from urllib.parse import quote

from tests.modes.gateways.backends import Listing
from tests.modes.gateways.site import HOST, make_prompt, receive, send, serve_apart
from tests.support.waiting import wait_until
from zlb.core.limits import GATEWAY_MODEL_BYTES_MAX, GATEWAY_QUEUE_MAX

UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket"}


def relist(gateway, file, lines):
    def count_reloads():
        said = gateway.log.read_text()
        assert "keeping the previous" not in said, f"list: {lines} is refused"
        return said.count("of them draining")

    before = count_reloads()
    file.write_text("".join(f"{line}\n" for line in lines))
    wait_until(lambda: count_reloads() > before)


def trace(site, gateway, *request):
    """Return the port of the backend that a request reaches, and the `Host` that it has there."""
    reply = site.ask(gateway, *request, echoes=True)
    assert reply.status == 200, f"line: {reply} for {request}"
    return tuple(json.loads(reply.body))


def share_addresses(site, rng):
    """Servers have several lines. One without `host-header=` has the first of its server, or else the client's."""
    listings = [Listing(*one) for one in product([HOST, "other.example"], ["/a", "/b"], ["", "x", "y"])]
    with serve_apart(site, ["", ""], slots=0, checks=False) as (gateway, backends, file):
        lines = [
            (rng.choice(backends).port, listing, rng.choice(["", f"inner{number}"]))
            for number, listing in enumerate(rng.sample(listings, rng.randint(3, 8)))
        ]
        texts = [
            f"127.0.0.1:{port} {listing.options} {header and 'host-header='}{header}"
            for port, listing, header in lines
        ]
        relist(gateway, file, texts)
        first_stated = {port: (listing.host, header) for port, listing, header in reversed(lines) if header}
        crosses_sites = False
        pools = {}
        for port, listing, header in lines:
            owner, inherited = first_stated.get(port, (listing.host, listing.host))
            crosses_sites |= not header and owner != listing.host
            found = trace(site, gateway, make_prompt(1, listing.model), listing.path, {"Host": listing.host})
            assert found == (port, header or inherited), f"host: {listing} got {found} from {texts}"
            pools.setdefault((listing.host, listing.path), []).append(found)
        for (host, path), allowed in pools.items():
            assert trace(site, gateway, None, path, {"Host": host}) in allowed, f"host: {host} in {texts}"
        assert ("host-header=" in gateway.log.read_text()) == crosses_sites, f"warning: {texts}"


def query_models(site, rng):
    """A body's model wins over a listed one in the query. Other requests prefer the line without a model."""
    models = "small", "org/large:8b", ""
    sticky = rng.choice(["no", "cookie", "address"])
    with serve_apart(site, [""] * 3, f"--sticky={sticky}") as (gateway, backends, file):
        lines = [f"{backends[0].line} model={models[0]}", f"{backends[1].line} model={models[1]}"]
        ports = {model: backend.port for model, backend in zip(models, backends, strict=True)}
        plain = backends[2]
        relist(gateway, file, [*lines, plain.line])
        for _ in range(40):
            queried, posted = rng.choices([*models, "unknown"], k=2)
            spelt = quote(queried, safe=rng.choice(["", "/:"]))
            query = "&".join(rng.sample([f"model={spelt}", "base_model=small", "next=?model=small"], 3))
            body, headers, named = rng.choice(
                [
                    (None, {}, ""),
                    (None, UPGRADE, ""),
                    (b"--form", {}, ""),
                    (make_prompt(1, posted), {}, posted),
                ]
            )
            port, _ = trace(site, gateway, body, f"/props?{query}", headers)
            assert port == ports.get(named or queried, plain.port), f"model: {query} {body} {headers}"
        assert len(json.loads(site.ask(gateway, None, "/v1/models?model=small").body)["data"]) == 2

        outage = rng.choice(["stopped", "draining", "absent"])
        if outage == "stopped":
            plain.stop()
        else:
            relist(gateway, file, [*lines, f"{plain.line} drain" if outage == "draining" else ""])
        for _ in range(8):
            assert trace(site, gateway, None, "/")[0] != plain.port, f"model: its line is {outage}"


def keep_sessions(site, rng):
    """A cookie or a login stays with a model's backend when a line without a model appears."""
    has_cookie = rng.random() < 0.5
    sticky = "--sticky=cookie" if has_cookie else "--sticky=no"
    with serve_apart(site, ["main", ""], sticky, slots=0) as (gateway, (used, plain), file):
        relist(gateway, file, [used.line])
        with closing(site.connect(gateway)) as link:
            send(link, headers={} if has_cookie else {"Authorization": "NTLM user"})
            response = link.getresponse()
            response.read()
            relist(gateway, file, [used.line, plain.line])
            send(link, headers={"Cookie": response.headers.get("Set-Cookie", "")})
            assert receive(link).status == 200 and not plain.names, "session: it has moved"


def flood_dead_pool(site, rng):
    """Requests for a backend that is off fill the queue, or the memory for bodies. Another line is still served."""
    dead_options, live_options, is_large = rng.choice(
        [
            ("path=/off", "path=/v1", False),
            ("host=off.example", "", False),
            ("model=off", "model=main", False),
            ("", "model=main", True),
            ("path=/off model=off", "model=off", True),
        ]
    )
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    size = 4 << 20 if is_large else 1
    count = 5 + min(GATEWAY_QUEUE_MAX, GATEWAY_MODEL_BYTES_MAX // size)
    flood = make_prompt(size, "off" if dead_options else "")
    serving = serve_apart(site, ["", ""], "--queue-timeout=10m", slots=9, client_tls=False)
    with serving as (gateway, (dead, live), file), ExitStack() as stack:
        dead.stop()
        relist(gateway, file, [f"{dead.line} {dead_options}", f"{live.line} {live_options}"])
        for _ in range(count):
            link = stack.enter_context(closing(site.connect(gateway)))
            with suppress(ConnectionError):  # the last ones are refused
                send(link, flood, "/off", {"Host": "off.example"})
        wait_until(lambda: gateway.read_status()["all_queued"] >= count - 5)
        for _ in range(3):
            reply = site.ask(gateway, make_prompt(size, live_options.partition("model=")[2]))
            assert reply.status == 200, f"queue: {reply} for {live_options!r} beside {dead_options!r}"
        assert gateway.read_status()["all_queued"] < count, "queue: it has no bound"
