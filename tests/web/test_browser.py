"""The dashboard and the lending page in Chromium, with real peers."""

import hashlib
import re
import shutil
import signal
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path

import msgspec
import pytest
from playwright.sync_api import expect

from tests.modes.puzzles import DrawnPuzzle
from tests.support import bitcoind, pages
from tests.support.browsers import LAN_NAME
from tests.support.pages import AXE, MOUSE, button, open_card, start_lending
from tests.support.ports import free_ports
from tests.support.processes import Peer, Process, pause, spawning, start_peer
from tests.support.skips import needs_programs
from tests.support.waiting import wait_until
from tests.support.web import HOSTILE, WebServer, detach_failing_run
from zlb import Grid
from zlb.core.config import SubmitterConfig
from zlb.core.timers import NEVER
from zlb.kernels import load_kernel
from zlb.kernels.hashes.functions.registry import HASHES, SHORT_BLAKE2B
from zlb.kernels.hashes.searching.webassembly import WasmSearch
from zlb.kernels.interface import Pattern
from zlb.search import direct_search
from zlb.web.snapshot import GridSnapshot

pytestmark = [pytest.mark.slow, pages.NEEDS_CHROMIUM]
steady_network, chromium, visit = pages.steady_network, pages.chromium, pages.visit
GUIDE = Path(__file__).parents[2] / "docs/guides/web.md"
NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
MAKE_CERTIFICATE = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=test"
START = 10**12
ENDLESS = {"range": f"{START}:+8T", "difficulty": 200}
ON_RESULT = """
const send = WebSocket.prototype.send;
WebSocket.prototype.send = function (text) {
  const result = JSON.parse(text);
  if (result.passed) { %s }
  send.call(this, JSON.stringify(result));
};
"""
SLOW_WORKERS = """
const post = Worker.prototype.postMessage;
Worker.prototype.postMessage = function (message) { setTimeout(() => post.call(this, message), 1000); };
"""


@pytest.fixture(scope="module")
def grid(environment):
    with spawning(environment) as spawn:
        native = start_peer(spawn, "--nice", "0", "--max-cpu", "20%")  # most searches here are endless
        yield (
            native,
            WebServer(spawn, "--peer", native.endpoint, "--lend", "--host", LAN_NAME, "--owner", HOSTILE),
        )


@pytest.fixture
def server(grid):
    _, server = grid
    yield server
    for job in server.call("/api/jobs"):
        server.request(f"/api/jobs/{job['job']}/cancel", {}, server.token)


def press(page, name):
    MOUSE.use(button(page, name))


def audit(page, scheme, width):
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    violations = page.evaluate("axe.run({preload: false}).then(result => result.violations)")
    assert not [found for found in violations if found["impact"] in ("serious", "critical")]
    assert page.evaluate("document.documentElement.scrollWidth") <= width


def lend(page):
    return start_lending(MOUSE, page)


def test_the_form_finds_828028_and_names_stay_text(server, visit):
    page = visit(server.url)
    press(page, "New search")
    page.get_by_label("Name").fill(HOSTILE)
    page.get_by_label("Range", exact=True).fill("9:1")
    press(page, "Submit")
    expect(page.get_by_role("dialog")).to_contain_text("the range is reversed")
    page.get_by_label("Range", exact=True).fill("0:2**32")
    page.keyboard.press("Enter")
    expect(page.locator(".job", has_text="828028").locator(".title")).to_have_text(HOSTILE)
    expect(page.locator(".job", has_text="828028").locator(".goal")).to_contain_text(
        "bits (trailing), using sha256"
    )
    expect(page.locator(".job", has_text="828028").locator(".about")).not_to_contain_text("sha256")
    expect(page.get_by_role("table", name="Activity")).to_contain_text(HOSTILE)
    assert page.locator("img[src=x]").count() == 0
    assert "token" not in page.url


def test_a_program_is_a_job_and_its_texts_stay_text(grid, visit, environment):
    def fail_once(number):
        if number == 7:
            raise KeyError(HOSTILE)

    native, server = grid
    page = visit(server.url)
    with Grid(native.endpoint, state_dir=environment["ZLB_STATE_DIR"]) as executor:
        list(executor.map(fail_once, range(1200), return_exceptions=True, progress=f"sweep {HOSTILE}"))
    card = page.locator(".job", has_text=f"sweep {HOSTILE}")
    expect(card.locator(".state")).to_have_text("failed")
    expect(page).to_have_title(re.compile("^1 failed"))
    open_card(MOUSE, page, f"sweep {HOSTILE}")
    expect(card.locator(".facts")).to_contain_text("Done1,200 of 1,200Failed1")
    expect(card.locator(".failure pre")).to_contain_text(
        f"in fail_once raise KeyError(HOSTILE) KeyError: '{HOSTILE}'"
    )
    expect(card.locator(".lane")).to_have_text(f"{native.node} 1.20 k")
    expect(page.locator("#peers")).to_contain_text("GiB")
    assert page.locator("img[src=x]").count() == 0


def test_a_detached_run_shows_its_failures_and_is_retried(grid, visit, environment, tmp_path):
    _, server = grid
    job = detach_failing_run(environment, tmp_path)
    server.wait_for("jobs", job=job, status="failed")
    viewer = visit(f"{server.url.partition('#')[0]}?job={job}")
    expect(viewer.get_by_role("alert")).to_contain_text("including its token")
    expect(viewer.get_by_role("button", name="Retry")).to_be_hidden()

    page = visit(server.url, AXE.read_text() if AXE.exists() else "")
    card = page.locator(".job", has_text=job)
    expect(page.locator("link[rel=icon]")).to_have_attribute("href", "static/icon-failed.svg")
    expect(card.locator(".uncollected")).to_be_visible()
    expect(card.locator(".failure pre")).to_have_text(f"{HOSTILE}: exit code 3 cannot read {HOSTILE}")
    assert card.locator(".bar .failures").bounding_box()["width"] < 30
    expect(page.get_by_role("heading", name="Trackers")).to_be_hidden()
    card.get_by_role("link", name="Show failures").click()
    expect(page.locator(".item .name")).to_have_text([HOSTILE])
    expect(page.locator(".item .errors pre")).to_have_text(f"cannot read {HOSTILE}")
    assert page.locator("img[src=x]").count() == 0
    if AXE.exists():
        audit(page, "dark", 360)
    page.get_by_label("Show", exact=True).select_option("all")
    expect(page.locator(".item")).to_have_count(50)
    press(page, "Next")
    expect(page.locator(".item")).to_have_count(10)
    page.get_by_label("Search items").fill("IMG")
    expect(page.locator(".item .name")).to_have_text([HOSTILE])
    (tmp_path / "fixed").touch()
    press(page, "Retry")
    expect(page.locator(".job .state")).to_have_text("complete")
    expect(page.locator("link[rel=icon]")).to_have_attribute("href", "static/icon.svg")


def test_running_and_cancelled_items_show_their_output(server, visit, environment, tmp_path):
    command = "seq -f 'epoch %g' 5; echo {} >&2; sleep 600"
    words = sys.executable, "-m", "zlb", "run", "--detach", command, ":::", HOSTILE
    job = subprocess.check_output(words, env=environment, cwd=tmp_path, text=True).strip()
    server.wait_for("jobs", job=job)
    page = visit(server.url)
    page.goto(f"{server.url.partition('#')[0]}?job={job}#{server.url.partition('#')[2]}")
    expect(page.locator(".item .errors pre")).to_have_text(HOSTILE)
    expect(page.locator(".item .output pre")).to_be_visible()
    server.request(f"/api/jobs/{job}/cancel", {}, server.token)
    expect(page.locator(".item .verdict")).to_have_text("cancelled")
    expect(page.locator(".item .output pre")).to_contain_text("epoch 5")


def test_a_killed_peer_turns_red_and_a_stopped_server_is_noticed(spawn, peer, visit):
    victim = peer()
    server = WebServer(spawn, "--peer", victim.endpoint)
    page = visit(server.url)
    expect(page.locator("#peers")).to_contain_text(f"{victim.node}idle · no job")
    victim.end(signal.SIGKILL)
    expect(page.locator("#peers .dead")).to_have_text("dead · stopped answering")
    expect(page.locator("#events")).to_contain_text(f"{victim.node} stopped answering")
    assert server.request("/healthz").status == 503
    assert server.process.end(signal.SIGTERM) == 0
    expect(page.locator("#connection")).to_have_text("Disconnected")


@pytest.fixture
def start_nginx(tmp_path):
    processes = []

    def start(port, location, is_tls=False):
        listen = f"listen 127.0.0.1:{port};"
        if is_tls:
            subprocess.run(MAKE_CERTIFICATE.split(), cwd=tmp_path, check=True, capture_output=True)
            listen = f"listen 127.0.0.1:{port} ssl; ssl_certificate cert; ssl_certificate_key key;"
        temporary = " ".join(
            f"{kind}_temp_path t;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        (tmp_path / "zlb.htpasswd").write_text("ann:{PLAIN}secret\n")
        (tmp_path / "nginx.conf").write_text(
            "daemon off; master_process off; pid pid; events {}"
            f"http {{ access_log off; {temporary} server {{ {listen} {location} }} }}"
        )
        processes.append(
            subprocess.Popen([NGINX, "-e", "stderr", "-p", tmp_path, "-c", tmp_path / "nginx.conf"])
        )
        while processes[-1].poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    return
            pause()
        pytest.fail("nginx did not start")

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.skipif(NGINX is None, reason="nginx is not installed")
def test_both_pages_work_behind_the_nginx_block_of_the_guide(grid, spawn, visit, start_nginx):
    (native, _), (port,) = grid, free_ports(1)
    public = f"http://{LAN_NAME}:{port}/zlb/"
    server = WebServer(spawn, "--peer", native.endpoint, "--lend", "--public-url", public)
    location = re.search(r"```nginx\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    start_nginx(port, location.replace(":8700", f":{server.port}"))
    dashboard = visit(f"{public}#token={server.token}")
    expect(dashboard.locator("#peers")).to_contain_text(native.node)
    expect(dashboard.locator("#submit-hint")).to_contain_text(f"zlb submit --peer {native.endpoint} ")
    assert server.lend_url.startswith(f"{public}lend#")
    first = visit(server.lend_url)
    expect(first.get_by_role("button")).to_be_visible()
    bookmarked = visit(first.url, beside=first)
    lend(bookmarked)
    server.submit(**ENDLESS)
    expect(bookmarked.locator("#credit")).not_to_have_text("0")
    assert server.process.end(signal.SIGTERM) == 0
    expect(dashboard.locator("#problem")).to_contain_text("The proxy answered with HTTP status 502.")


@pytest.mark.skipif(NGINX is None, reason="nginx is not installed")
@needs_programs("openssl")
def test_the_dashboard_steers_a_search_behind_nginx_with_tls(grid, spawn, visit, start_nginx):
    (native, _), (port,) = grid, free_ports(1)
    public = f"https://{LAN_NAME}:{port}/zlb/"
    server = WebServer(spawn, "--peer", native.endpoint, "--lend", "--public-url", public)
    location = re.search(r"```nginx\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    start_nginx(port, location.replace(":8700", f":{server.port}"), is_tls=True)
    dashboard = visit(f"{public}#token={server.token}", ignore_https_errors=True)
    expect(dashboard.locator("#connection")).to_have_text("Live")
    card = open_card(MOUSE, dashboard, server.submit(**ENDLESS))
    visitor = visit(server.lend_url, ignore_https_errors=True)
    lend(visitor)
    expect(visitor.locator("#credit")).not_to_have_text("0")
    MOUSE.use(button(card, "Pause"))
    expect(card.locator(".state")).to_have_text("paused")


def test_a_withdrawn_search_stays_so_when_a_server_with_offer_restarts(grid, spawn, visit, tmp_path):
    (native, _), (port,) = grid, free_ports(1)
    words = (
        "--peer",
        native.endpoint,
        "--json",
        "--name=nonce",
        "--difficulty=200",
        f"--range={ENDLESS['range']}",
    )
    job = spawn(Process, "zlb.cli.commands.submit", *words).wait_for_event("accepted")["job"]
    options = "--peer", native.endpoint, "--lend", "--offer", job, "--state-dir", str(tmp_path)
    first = WebServer(spawn, *options, listen=f"127.0.0.1:{port}")
    expect(visit(first.lend_url).locator("#jobs")).to_contain_text("Now: nonce (sha256)")
    first.call(f"/api/jobs/{job}/withdraw", {})
    assert first.process.end(signal.SIGTERM) == 0
    second = WebServer(spawn, *options, listen=f"127.0.0.1:{port}")
    assert second.wait_for("jobs", job=job)["offered"] is False
    assert not second.read_offer()["jobs"]


def test_a_started_tab_says_that_it_cannot_help(server, visit):
    reasons = {"one": "their results could not be checked", "two": "zlb cannot compile it"}
    jobs = [
        {"name": name, "kernel": "md5", "state": "running", "obstacle": why} for name, why in reasons.items()
    ]
    offer = server.read_offer() | {"jobs": jobs}
    page = visit(server.lend_url)
    lend(page)
    page.route("**/lend/info", lambda route: route.fulfill(json=offer))
    expect(page.locator("#status")).to_contain_text("This tab cannot help at the moment.")
    assert page.inner_text("#obstacle").splitlines() == [
        f"Browsers cannot help with {name}: {why}." for name, why in reasons.items()
    ]


def test_a_thousand_peers_can_be_scrolled_and_filtered(server, visit):
    row = server.wait_for("peers")
    snapshot = GridSnapshot(peers=[row | {"title": f"peer-{number}."} for number in range(1000)])
    page = visit("about:blank")
    page.route_web_socket("**/api/live", lambda socket: socket.send(msgspec.json.encode(snapshot).decode()))
    page.goto(server.url)
    page.get_by_role("table", name="Peers").press("End")
    expect(page.get_by_text("peer-999.")).to_be_visible()
    page.get_by_label("Filter peers").fill("peer-500.")
    expect(page.locator("#peers .peer")).to_have_text(["peer-500."])


@pytest.mark.parametrize("script", ["delete window.WebAssembly", "WebAssembly.validate = () => false"])
def test_a_browser_that_cannot_compute_is_told_before_any_job(server, visit, script):
    page = visit(server.lend_url, script)
    expect(page.get_by_role("alert")).to_contain_text("WebAssembly SIMD")
    expect(page.get_by_role("button")).to_have_count(0)


def test_nothing_runs_before_start_or_after_stop(server, visit):
    server.submit(**ENDLESS, name=HOSTILE)
    server.wait_for("jobs", offered=True, name=HOSTILE)
    page = visit(server.lend_url)
    expect(page.locator("#jobs")).to_contain_text(HOSTILE)
    expect(page.get_by_role("heading", level=1)).to_contain_text(HOSTILE)
    expect(page.get_by_text("not mining")).to_be_visible()
    assert not page.workers and not page.evaluate("isSecureContext")
    lend(page)
    expect(page.locator("#credit")).not_to_have_text("0")
    with page.workers[0].expect_event("close"):
        press(page, "Stop")


def test_two_tabs_and_a_peer_find_hashlibs_hits_while_one_tab_closes(spawn, peer, visit):
    # Hashing with hashlib at 2 %, the peer would need minutes alone.
    native = peer("--max-cpu", "2%", "--nice", "0", more={"ZLB_SIMD": "hashlib"})
    server = WebServer(spawn, "--peer", native.endpoint, "--lend")
    leaving = visit(server.lend_url, ON_RESULT % "if (window.answered) return; window.answered = true;")
    staying = visit(server.lend_url)
    leaver = lend(leaving)
    integers = range(START, START + 3_000_000)
    job = server.submit(range=f"{START}:{integers.stop}", difficulty=16, stop="all")
    for name in (leaver, native.node):
        server.wait_for("credit", name=name)
    stayer = lend(staying)
    leaving.close()
    expected = [n for n in integers if hashlib.sha256(b"%d" % n).digest().endswith(b"\0\0")]
    server.wait_for("jobs", job=job, status="complete")
    assert [int(hit["n"]) for hit in server.call(f"/api/jobs/{job}/hits")] == expected
    server.wait_for("credit", name=stayer)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("lie", "verdict"),
    [
        ("result.passed[0] = [result.stopped - 1];", "reported a false hit"),
        ("result.passed.fill([], 2);", "missed test sample"),
    ],
)
def test_a_lying_tab_is_banned_alone(server, visit, lie, verdict):
    honest, liar = visit(server.lend_url), visit(server.lend_url, ON_RESULT % lie)
    name = lend(honest)
    press(liar, "Start")
    server.submit(**ENDLESS)
    expect(liar.get_by_role("alert")).to_contain_text(verdict)
    credit = int(server.wait_for("credit", name=name)["integers"])
    server.wait_for("credit", lambda row: int(row["integers"]) > credit, name=name)
    expect(honest.get_by_role("button")).to_have_text("Stop")


@pytest.mark.skipif(bitcoind.PROGRAM is None, reason=bitcoind.MISSING)
@pytest.mark.nightly
def test_a_tab_mines_only_if_the_page_says_so_and_is_paid(grid, spawn, visit, tmp_path):
    native, searching = grid
    server = WebServer(spawn, "--peer", native.endpoint, "--lend", "--offer", "mining")
    with bitcoind.Bitcoind(tmp_path / "node", *free_ports(1)) as node:
        operator, address = map(node.new_address, ["bech32", "bech32"])
        bystander, page = visit(searching.lend_url), visit(server.lend_url)
        lend(bystander)
        expect(page.get_by_text("Bitcoin mining", exact=True)).to_be_visible()
        page.get_by_label("payout address").fill(address)
        lend(page)
        options = "--address", operator, "--peer", native.endpoint, "--state-dir", str(tmp_path / "miner")
        spawn(Peer, "zlb.cli.main", "mine", *node.options, *options)
        server.wait_for(
            "mining", lambda row: any(a["address"] == address and a["paid"] for a in row["accounts"])
        )
        assert node.received(address) > 0
        expect(page.locator("#verdict")).to_contain_text(address)
        expect(visit(server.url).get_by_role("table", name="Payouts")).to_contain_text(address)
        assert bystander.locator("#credit").inner_text() == "0"


@pytest.mark.nightly
@pytest.mark.skipif(bitcoind.PROGRAM is None, reason=bitcoind.MISSING)
def test_a_tab_that_is_slower_than_the_blocks_is_paid_in_a_coinbase(grid, spawn, visit, tmp_path):
    native, _ = grid
    server = WebServer(spawn, "--peer", native.endpoint, "--lend", "--offer", "mining")
    with bitcoind.Bitcoind(tmp_path / "node", *free_ports(1)) as node:
        operator, address = map(node.new_address, ["bech32", "bech32"])
        options = "--address", operator, "--peer", native.endpoint, "--state-dir", str(tmp_path / "miner")
        spawn(Peer, "zlb.cli.main", "mine", *node.options, *options)
        wait_until(lambda: node("getblockcount"))
        page = visit(server.lend_url, SLOW_WORKERS)
        page.get_by_label("payout address").fill(address)
        lend(page)

        def has_credit():
            node("generatetoaddress", 1, operator)  # which replaces the work before the tab has answered
            page.wait_for_timeout(400)
            return page.locator("#credit").inner_text() != "0"

        def is_paid():
            outputs = node("getblock", node("getbestblockhash"), 2)["tx"][0]["vout"]
            return any(out["scriptPubKey"].get("address") == address and out["value"] for out in outputs)

        wait_until(has_credit)
        wait_until(is_paid)
        dashboard = visit(server.url)
        expect(dashboard.locator("#open-jobs")).to_have_text("1")
        expect(dashboard.locator("#grid h2:visible").first).to_have_text("Mining")


@pytest.mark.sampled(2)
@pytest.mark.skipif(not AXE.exists(), reason="axe-core is missing: npm install --prefix .ci/js")
@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 360)])
def test_no_serious_accessibility_findings_and_no_overflow(server, visit, scheme, width):
    server.submit(**ENDLESS, name="long" * 25)
    page = visit(server.url, AXE.read_text())
    expect(page.locator(".map").first).to_be_visible()
    audit(page, scheme, width)
    for dialog in ("New search", "Invite browsers"):
        press(page, dialog)
        audit(page, scheme, width)
        page.keyboard.press("Escape")
    page = visit(server.lend_url, AXE.read_text())
    expect(page.get_by_role("button")).to_be_visible()
    audit(page, scheme, width)


def test_webassembly_agrees_with_hashlib(server, visit):
    header = {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin"}
    cases = [(name, {}, START + 9_950, 150) for name in HASHES if name not in SHORT_BLAKE2B] + [
        ("sha256", {"difficulty": 1}, START, 25_000),  # more hits than one answer holds
        ("sha256", {"match": "leading"}, 900, 200),
        ("sha256", {"prefix": b"p" * 50, "suffix": b"s" * 150, "times": 4}, 2**64 - 2_000, 2_000),
        ("sha256d", header | {"versions": 8}, 4 * 2**32 - 501, 1_002),
    ]
    cases = [(name, {"difficulty": 3} | params, *numbers) for name, params, *numbers in cases]
    for first, *then in ("md5", "hex", "sha512"), ("blake2b-160", "sha1"):
        drawn = DrawnPuzzle(first, tuple(then), ("?u", "?l", "-", "?d", "!")).plant(range(100, 900, 9), 1000)
        cases.append((first, drawn.params, 100, 800))
    page, pattern = visit(server.lend_url), Pattern(0x80000003, 0x80000001)
    script = """async ([program, slice]) =>
        new (await import("/static/search.js")).SearchLoop(JSON.parse(program)).search(slice)"""
    for name, params, start, count in cases:
        puzzle = load_kernel(name).puzzle(params)
        search, integers, hits, samples = WasmSearch(puzzle), range(start, start + count), [], []
        while start < integers.stop:
            work = search.prepare_slice(start, integers.stop, 4096, [pattern])
            result = page.evaluate(script, [work.program.json.decode(), msgspec.to_builtins(work.fields)])
            start, found, (sampled,) = search.read_result(work, result["stopped"], result["passed"])
            hits += found
            samples += sampled
        word = puzzle.sampler()
        assert hits == [(n, digest) for n in integers if (digest := puzzle.check(n))], (name, params)
        assert samples == [n for n in integers if word(n) & pattern.mask == pattern.value], (name, params)


def test_a_page_searches_a_list_of_digests(grid, server, visit, environment, monkeypatch):
    # By default, a search ends as unreachable if a loaded machine keeps its peer from answering for three seconds.
    monkeypatch.setattr(direct_search, "SubmitterConfig", partial(SubmitterConfig, connect_ns=NEVER))
    with Grid(grid[0].endpoint, state_dir=environment["ZLB_STATE_DIR"]) as executor:
        page = visit(server.lend_url, ON_RESULT % "window.hasSearched = true")
        lend(page)
        job = executor.search("md5", range(START, 9 * START), digests=[bytes(16), b"x" * 16])
        try:
            page.wait_for_function("() => window.hasSearched")
        finally:
            job.cancel()
