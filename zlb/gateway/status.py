"""Serves the state of a gateway to operators: a web page, JSON, and metrics for Prometheus."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from html import escape
from itertools import accumulate
from typing import Any

from aiohttp import web

from zlb.core.limits import MS, SECOND
from zlb.gateway.access_log import Served
from zlb.protocols.gateway.backend import Backend
from zlb.protocols.gateway.router import Router

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper ends of the histogram's buckets."""
CLASSES_SHOWN = 20
STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 70rem; padding: 0 1rem; color: #222 }
h1 { font-size: 1.4rem } h2 { font-size: 1.1rem; margin-top: 2rem }
table { border-collapse: collapse; width: 100% } th, td { padding: .3rem .6rem; text-align: right }
th { border-bottom: 2px solid #bbb; font-weight: 600 } td { border-bottom: 1px solid #e5e5e5 }
th:first-child, td:first-child { text-align: left } td:first-child { font-family: ui-monospace, monospace }
table + h2 + table { width: auto; min-width: 24rem }
.up { color: #18794e } .draining { color: #8a5a00 } .down, .ejected, .silent, .full { color: #b42318; font-weight: 600 }
@media (prefers-color-scheme: dark) { body { background: #161616; color: #ddd } td { border-color: #333 }
 .up { color: #5bc98c } .draining { color: #e0a84a } .down, .ejected, .silent, .full { color: #ff8a80 } }
"""


class AnswerCounts:
    """The counts of answers by status, and their durations."""

    def __init__(self) -> None:
        self.statuses: Counter[int] = Counter()
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.took_ns = 0

    def add(self, served: Served) -> None:
        """Count an answer."""
        self.statuses[served.status] += 1
        self.buckets[bisect_left(BUCKETS_S, served.took_ns / SECOND)] += 1
        self.took_ns += served.took_ns


def show_status(router: Router, counts: AnswerCounts, now: int, request: web.BaseRequest) -> web.Response:
    """Answer `/metrics` for Prometheus, and `/` as a page for browsers and as JSON for others."""
    if request.path == "/metrics":
        text = "\n".join(_list_metrics(router, counts, now)) + "\n"
        return web.Response(text=text, headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})
    if request.path != "/":
        return web.Response(status=404, text="ask for / or /metrics\n")
    found = describe_router(router, now)
    if "text/html" in request.headers.get("Accept", ""):
        return web.Response(text=_draw_page(found), content_type="text/html")
    return web.Response(text=json.dumps(found) + "\n", content_type="application/json")


def describe_router(router: Router, now: int) -> dict[str, Any]:
    """Return the state of each server, and how long requests take."""
    classes = {cost.name: cost.cost_ns / MS for cost in router.classes.describe()}
    servers = [_describe_backend(backend, now) for backend in router.backends.values()]
    return {"servers": servers, "request_ms": classes}


def _describe_backend(backend: Backend, now: int) -> dict[str, Any]:
    is_reported = backend.is_reported(now)
    return {
        "address": backend.address,
        "state": backend.describe_state(now),
        "requests": backend.in_flight,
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
    head = (
        "server",
        "state",
        "requests",
        "work",
        "others' work",
        "slowness",
        "CPU",
        "memory",
        "served",
        "failed",
    )
    rows = []
    for one in found["servers"]:
        shares = ["–" if one[key] is None else f"{one[key]:.0%}" for key in ("cpu", "memory")]
        work = [f"{one[key]:,.0f} ms" for key in ("work_ms", "work_of_others_ms")]
        cells = [one["requests"], *work, f"{one['slowness']:.1f}", *shares, one["served"], one["failed"]]
        state = f'<td class="{one["state"]}">{one["state"]}</td>'
        rows.append(
            f"<tr><td>{escape(one['address'])}</td>{state}" + "".join(f"<td>{cell}</td>" for cell in cells)
        )
    latest = list(found["request_ms"].items())[: -CLASSES_SHOWN - 1 : -1]
    costs = [f"<tr><td>{escape(name)}</td><td>{cost:,.1f} ms</td>" for name, cost in latest]
    states = Counter(one["state"] for one in found["servers"])
    return (
        '<!doctype html><html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="2">'
        f'<meta name="viewport" content="width=device-width"><title>zlb gateway</title><style>{STYLE}</style>'
        f"<h1>{states['up']} of {len(found['servers'])} servers are up</h1>"
        f"<table><tr>{''.join(f'<th>{name}</th>' for name in head)}{''.join(rows)}</table>"
        "<h2>What requests take</h2>"
        f"<table><tr><th>route</th><th>time</th>{''.join(costs)}</table></html>"
    )


def _list_metrics(router: Router, counts: AnswerCounts, now: int) -> Iterator[str]:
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
    servers = [_describe_backend(backend, now) for backend in router.backends.values()]
    for name, kind, about, key, scale in (
        ("served_total", "counter", "Requests that the server has answered.", "served", 1),
        ("failed_total", "counter", "Requests that the server has failed.", "failed", 1),
        ("requests", "gauge", "Open requests from this gateway.", "requests", 1),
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
            yield f'zlb_gateway_server_{name}{{server="{one["address"]}"}} {one[key] * scale:.10g}'
    yield "# HELP zlb_gateway_server_up Whether the server gets requests."
    yield "# TYPE zlb_gateway_server_up gauge"
    for one in servers:
        yield f'zlb_gateway_server_up{{server="{one["address"]}"}} {int(one["state"] == "up")}'
