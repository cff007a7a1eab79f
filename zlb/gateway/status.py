"""Serves the state of a gateway to operators: a web page, JSON, and metrics for Prometheus."""

import json
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from html import escape
from itertools import accumulate
from typing import Any

from aiohttp import web

from zlb.core import humanize
from zlb.core.limits import MS, SECOND
from zlb.protocols.gateway.backend import Backend
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.slot_queue import SlotQueue

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper ends of the histogram's buckets."""
CLASSES_SHOWN = 20
TABLE_HEAD = """
<tr class="groups"><th colspan="3"><th colspan="2">all gateways<th colspan="5">this gateway<th colspan="3">reported
<tr><th>server<th>state<th>weight<th>requests / slots<th>WebSockets
<th>requests<th>work<th>slowness<th>served<th>failed<th>others' work<th>CPU<th>memory
"""
STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 78rem; padding: 0 1rem; color: #222 }
h1 { font-size: 1.4rem } h2 { font-size: 1.1rem; margin-top: 2rem }
table { border-collapse: collapse; width: 100% } th, td { padding: .3rem .6rem; text-align: right }
th { border-bottom: 2px solid #bbb; font-weight: 600 } td { border-bottom: 1px solid #e5e5e5 }
th:first-child, td:first-child { text-align: left } td:first-child { font-family: ui-monospace, monospace }
td { white-space: nowrap } small { display: block; color: #888 }
.groups th { border: 0; color: #888; font-weight: 400; text-align: center }
.groups th + th { background: linear-gradient(#8886, #8886) bottom / calc(100% - 1.2rem) 1px no-repeat }
table + h2 + table { width: auto; min-width: 24rem }
.up { color: #18794e } .draining { color: #8a5a00 } .down, .ejected, .silent, .full { color: #b42318; font-weight: 600 }
@media (prefers-color-scheme: dark) { body { background: #161616; color: #ddd } td { border-color: #333 }
 .up { color: #5bc98c } .draining { color: #e0a84a } .down, .ejected, .silent, .full { color: #ff8a80 } }
"""


class AnswerCounts:
    """The counts of answers by status, and their durations."""

    def __init__(self) -> None:
        self.statuses: dict[int, int] = defaultdict(int)
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.took_ns = 0

    def add(self, status: int, took_ns: int) -> None:
        """Count an answer."""
        self.statuses[status] += 1
        self.buckets[bisect_left(BUCKETS_S, took_ns / SECOND)] += 1
        self.took_ns += took_ns


def show_status(found: dict[str, Any], counts: AnswerCounts, request: web.BaseRequest) -> web.Response:
    """Answer `/metrics` for Prometheus, and `/` as a page for browsers and as JSON for others."""
    if request.path == "/metrics":
        text = "\n".join(_list_metrics(found, counts)) + "\n"
        return web.Response(text=text, headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})
    if request.path != "/":
        return web.Response(status=404, text="ask for / or /metrics\n")
    if "text/html" in request.headers.get("Accept", ""):
        return web.Response(text=_draw_page(found), content_type="text/html")
    return web.Response(text=json.dumps(found) + "\n", content_type="application/json")


def describe_gateway(router: Router, queue: SlotQueue[Any], now: int) -> dict[str, Any]:
    """Return the state of each server and of the queue, and how long requests take."""
    servers = {address: _describe_backend(backend, now) for address, backend in router.backends.items()}
    totals = queue.count_totals()
    for use in totals.uses:
        if server := servers.get(use.address):  # our own counts are newer
            server["all_requests"] = max(server["all_requests"], use.requests)
            server["all_websockets"] = max(server["all_websockets"], use.websockets)
    oldest = min((request.arrived for request in queue.list_waiting()), default=now)
    return {
        "servers": list(servers.values()),
        "request_ms": {cost.name: cost.cost_ns / MS for cost in router.classes.describe()},
        "gateways": totals.gateways,
        "queued": queue.waiting,
        "all_queued": max(queue.waiting, totals.waiting),
        "longest_wait_ms": (now - oldest) / MS,
    }


def _describe_backend(backend: Backend, now: int) -> dict[str, Any]:
    is_reported = backend.is_reported(now)
    return {
        "address": backend.address,
        "state": backend.describe_state(now),
        "requests": backend.in_flight,
        "all_requests": backend.in_flight,
        "all_websockets": backend.websockets,
        "slots": backend.slots or None,
        "weight": backend.weight,
        "serves": [str(match) for match in backend.matches],
        "work_ms": backend.work_ns / MS,
        "work_of_others_ms": sum(work for _, work in backend.heard.values()) / MS,
        "slowness": round(backend.find_slowness(now), 2),
        "cpu": backend.cpu if is_reported else None,
        "memory": backend.memory if is_reported else None,
        "served": backend.served,
        "failed": backend.failed,
    }


def _draw_page(found: dict[str, Any]) -> str:
    """Return a page that reloads itself every two seconds. Class names come from clients, so they are escaped."""
    rows = [_draw_row(server) for server in found["servers"]]
    gateways = humanize.count(found["gateways"], "gateway")
    queue = f"Queued at {gateways}: <b>{found['all_queued']:,}</b>."
    if found["queued"]:
        queue += f" This one has {found['queued']:,}, the oldest for {found['longest_wait_ms'] / 1000:.1f} s."
    latest = list(found["request_ms"].items())[: -CLASSES_SHOWN - 1 : -1]
    costs = [f"<tr><td>{escape(name)}</td><td>{cost:,.1f} ms</td>" for name, cost in latest]
    states = Counter(one["state"] for one in found["servers"])
    return (
        '<!doctype html><html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="2">'
        f'<meta name="viewport" content="width=device-width"><title>zlb gateway</title><style>{STYLE}</style>'
        f"<h1>{states['up']} of {len(found['servers'])} servers are up</h1><p>{queue}</p>"
        f"<table>{TABLE_HEAD}{''.join(rows)}</table>"
        "<h2>What requests take</h2>"
        f"<table><tr><th>route</th><th>time</th>{''.join(costs)}</table></html>"
    )


def _draw_row(server: dict[str, Any]) -> str:
    name = escape(server["address"])
    if server["serves"] != ["/"]:
        name += "".join(f"<small>{escape(match)}</small>" for match in server["serves"])
    requests = str(server["all_requests"])
    if server["slots"]:
        requests += f" / {server['slots']}"
    cells = [
        server["weight"],
        requests,
        server["all_websockets"],
        server["requests"],
        f"{server['work_ms']:,.0f} ms",
        f"{server['slowness']:.1f}",
        f"{server['served']:,}",
        f"{server['failed']:,}",
        f"{server['work_of_others_ms']:,.0f} ms",
    ]
    cells += ["–" if server[key] is None else f"{server[key]:.0%}" for key in ("cpu", "memory")]
    state = f'<td class="{server["state"]}">{server["state"]}</td>'
    return f"<tr><td>{name}</td>{state}" + "".join(f"<td>{cell}</td>" for cell in cells)


def _list_metrics(found: dict[str, Any], counts: AnswerCounts) -> Iterator[str]:
    """Yield lines of Prometheus's text format."""
    yield "# HELP zlb_gateway_answers_total Answers to clients."
    yield "# TYPE zlb_gateway_answers_total counter"
    for status, count in sorted(counts.statuses.items()):
        yield f'zlb_gateway_answers_total{{status="{status}"}} {count}'
    yield "# HELP zlb_gateway_answer_seconds Time from a request to the end of its answer."
    yield "# TYPE zlb_gateway_answer_seconds histogram"
    for end, count in zip((*BUCKETS_S, "+Inf"), accumulate(counts.buckets), strict=True):
        yield f'zlb_gateway_answer_seconds_bucket{{le="{end}"}} {count}'
    yield f"zlb_gateway_answer_seconds_sum {counts.took_ns / SECOND}"
    yield f"zlb_gateway_answer_seconds_count {sum(counts.buckets)}"
    for name, about, value in (
        ("gateways", "Gateways whose requests are counted, including this one.", found["gateways"]),
        ("queued", "Requests that wait for a slot at this gateway.", found["queued"]),
        ("all_queued", "Requests that wait for a slot at all gateways.", found["all_queued"]),
        (
            "longest_wait_seconds",
            "Age of the oldest request queued at this gateway.",
            found["longest_wait_ms"] / 1000,
        ),
    ):
        yield f"# HELP zlb_gateway_{name} {about}"
        yield f"# TYPE zlb_gateway_{name} gauge"
        yield f"zlb_gateway_{name} {value}"
    servers = found["servers"]
    for name, kind, about, key, scale in (
        ("served_total", "counter", "Requests that the server has answered.", "served", 1),
        ("failed_total", "counter", "Requests that the server has failed.", "failed", 1),
        ("requests", "gauge", "Open requests from this gateway.", "requests", 1),
        ("all_requests", "gauge", "Open requests from all gateways.", "all_requests", 1),
        ("all_websockets", "gauge", "Open WebSockets from all gateways.", "all_websockets", 1),
        ("slots", "gauge", "Limit on the open requests from all gateways.", "slots", 1),
        (
            "work_seconds",
            "gauge",
            "Expected duration of the open requests from this gateway.",
            "work_ms",
            1e-3,
        ),
        (
            "others_work_seconds",
            "gauge",
            "Expected duration of the server's requests from other sources.",
            "work_of_others_ms",
            1e-3,
        ),
        ("slowness", "gauge", "Ratio of actual to expected response time.", "slowness", 1),
    ):
        yield f"# HELP zlb_gateway_server_{name} {about}"
        yield f"# TYPE zlb_gateway_server_{name} {kind}"
        for one in servers:
            if one[key] is not None:
                yield f'zlb_gateway_server_{name}{{server="{one["address"]}"}} {one[key] * scale:.10g}'
    yield "# HELP zlb_gateway_server_up Whether the server gets requests."
    yield "# TYPE zlb_gateway_server_up gauge"
    for one in servers:
        yield f'zlb_gateway_server_up{{server="{one["address"]}"}} {int(one["state"] == "up")}'
