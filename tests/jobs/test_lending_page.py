"""The lending page of `zlb web` in Chromium, while its searches, its link and its server come and go."""

import re
import signal
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support import held_searches, pages
from tests.support.lent_searches import ENDLESS, PLANTED, STEP
from tests.support.pages import (
    KEYBOARD,
    MOUSE,
    PHONE,
    button,
    open_card,
    read_credit,
    read_name,
    start_lending,
)
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.support.web import WebServer
from zlb.jobs.folder import list_folders
from zlb.protocols.jobs.life import fail_job

pytestmark = [pytest.mark.slow, pages.NEEDS_CHROMIUM]
steady_network, chromium, visit = pages.steady_network, pages.chromium, pages.visit
hub, tracker, detach = held_searches.hub, held_searches.tracker, held_searches.detach
PUZZLE = PLANTED.replace(str(STEP), "10**9")
SINE = "import math, zlb\n@zlb.kernel\ndef wave(n):\n    return math.sin(n) > 2\n"
SEARCH = f"--range={ENDLESS.start}:{ENDLESS.stop}", "--all", "--lend"
HASHES = {"range": "1T:9T", "difficulty": 200}
BLOCK_STORAGE = """for (const name of ["localStorage", "sessionStorage"])
  Object.defineProperty(window, name, {get() { throw new DOMException("blocked", "SecurityError"); }})"""


@pytest.fixture
def serve(desk, spawn):
    """Start `zlb web --lend`, each time at the same address."""
    (port,) = free_ports(1)
    return lambda *options: WebServer(
        spawn, "--lend", *options, listen=f"127.0.0.1:{port}", more=desk.environment
    )


def earn(page):
    before = read_credit(page)
    expect(page.locator("#status")).to_contain_text("Computing as")
    wait_until(lambda: read_credit(page) > before)


def test_a_visitor_of_hash_searches_keeps_link_name_and_credit(desk, peer, serve, visit, capfd):
    native = peer("--max-cpu", "5%", more=desk.environment)
    server = serve("--peer", native.endpoint)
    page = visit(server.lend_url, viewport=PHONE)
    expect(page.locator("#jobs")).to_have_text("No search is offered at the moment.")
    name = start_lending(KEYBOARD, page)
    first = server.submit(**HASHES, name="first")
    earn(page)
    server.call(f"/api/jobs/{first}/pause", {})
    expect(page.locator("#jobs")).to_have_text("Paused: first (sha256).")
    expect(page.locator("#status")).to_contain_text("The search is paused")
    server.call(f"/api/jobs/{first}/cancel", {})
    expect(page.locator("#jobs")).to_have_text(
        "Ended early: first (sha256). Thank you. More searches may follow."
    )
    expect(page.locator("#status")).to_have_text(f"Waiting for work as {name}")
    earned = read_credit(page)

    assert server.process.end(signal.SIGTERM) == 0
    expect(page.locator("#status")).to_have_text("Reconnecting")
    again = serve("--peer", native.endpoint)
    assert again.lend_url == server.lend_url
    expect(page.locator("#status")).to_have_text(f"Waiting for work as {name}")
    expect(page.get_by_role("alert")).to_be_hidden()
    second = visit(server.lend_url, beside=page)
    assert read_name(second) == name and read_credit(second) == read_credit(page) >= earned
    again.submit(**HASHES)
    start_lending(MOUSE, second)
    expect(page.get_by_role("alert")).to_contain_text("another tab")
    earn(second)
    KEYBOARD.use(button(second, "Stop"))
    expect(second.locator("#status")).to_have_text("Not running")
    second.reload()
    assert read_name(second) == name and read_credit(second) > earned

    MOUSE.use(button(page, "Start"))
    earn(page)
    page.mouse.wheel(0, 2000)
    again.call("/api/lending/revoke", {})
    expect(page.get_by_role("alert")).to_contain_text("revoked")
    expect(button(page, "Start")).to_be_hidden()
    expect(page.get_by_role("alert")).to_be_in_viewport(ratio=1)
    expect(page.locator("#credit")).to_be_visible()
    again.process.end(signal.SIGKILL)
    assert serve("--peer", native.endpoint, "--offer", "j-000000").lend_url != server.lend_url
    said = []
    wait_until(
        lambda: said.append(capfd.readouterr().err) or "j-000000: the grid has no such" in "".join(said)
    )


def test_a_tab_lends_without_storage_and_through_failed_requests(desk, peer, serve, visit):
    server = serve("--peer", peer("--max-cpu", "5%", more=desk.environment).endpoint)
    page = visit(server.lend_url, BLOCK_STORAGE)
    expect(button(page, "Start")).to_be_visible()
    button(page, "Start").dblclick()
    expect(page.locator("#status")).to_contain_text("Waiting for work")
    statuses = [502, 429]
    page.route(
        "**/lend/info", lambda route: route.fulfill(status=statuses.pop(), content_type="text/plain"), times=2
    )
    server.submit(**HASHES, name="later")
    wait_until(lambda: page.wait_for_timeout(100) or not statuses)
    expect(page.locator("#jobs")).to_contain_text("later")
    earn(page)


@pytest.mark.nightly
def test_a_tab_moves_among_hashes_and_kernels_with_one_total(desk, detach, peer, serve, visit, capfd):
    # A peer on loopback cannot coordinate the hash search.
    peer("--max-cpu", "5%", listen=f"tcp://*:{free_ports(1)[0]}", more=desk.environment)
    wave = detach(SINE, *SEARCH, "--name=wave").out.strip()
    puzzle = detach(PUZZLE, *SEARCH, "--name=puzzle").out.strip()
    server = serve("--offer", wave)
    page = visit(server.lend_url)
    expect(page.locator("#obstacle")).to_contain_text("Browsers cannot help with wave")
    expect(button(page, "Start")).to_be_hidden()
    desk("pause", puzzle)
    dashboard = visit(server.url)
    MOUSE.use(button(open_card(MOUSE, dashboard, puzzle), "Offer to browsers"))
    dashboard.close()
    expect(page.locator("#jobs")).to_have_text("Paused: puzzle (planted).")
    name = start_lending(MOUSE, page)
    hashes = server.submit(**HASHES, offer=True)
    earn(page)
    desk("resume", puzzle)
    desk("cancel", hashes)
    wait_until(lambda: name in desk("credit", puzzle).out)
    desk("cancel", wave)

    server.process.end(signal.SIGKILL)
    expect(page.locator("#status")).to_have_text("Reconnecting")
    server = serve("--offer", wave)
    earn(page)
    assert f"cannot join {wave}: it has ended" in capfd.readouterr().err
    desk("cancel", puzzle)
    expect(page.locator("#status")).to_contain_text("The search has ended")
    expect(page.locator("#own-code")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_hidden()
    (total,) = (int(line["integers"]) for line in desk("credit", "--json").events if name in line["peer"])
    expect(page.locator("#credit")).to_have_attribute("title", f"{total:,}")
    assert server.wait_for("credit", name=name, integers=str(total))

    desk("retry", puzzle)
    earn(page)
    desk("cancel", puzzle)
    Path("other.py").write_text(PUZZLE.replace("md5", "sha1"))
    desk("retry", puzzle, "--algo=other.py")
    total = read_credit(page)
    wait_until(lambda: desk.status(puzzle)["state"] == "running" and read_credit(page) > total + 10**7)
    desk("cancel", puzzle)
    MOUSE.use(button(page, "Stop"))
    expect(page.locator("#jobs")).to_contain_text(re.compile(r"Ended early: .*puzzle"))
    MOUSE.use(button(page, "Start"))
    desk("retry", puzzle)
    earn(page)
    desk("cancel", puzzle)


@pytest.mark.nightly
def test_both_pages_show_a_stopped_kernel_which_retry_continues(desk, detach, serve, visit):
    job = detach(PUZZLE, *SEARCH, "--name=puzzle").out.strip()
    server = serve("--offer", job)
    page, dashboard = visit(server.lend_url), visit(server.url)
    card = open_card(MOUSE, dashboard, job)
    start_lending(MOUSE, page)
    earn(page)
    (folder,) = list_folders(desk.state_dir)
    folder.change_control(partial(fail_job, why="a module is missing"))
    expect(card.locator(".state")).to_have_text("stopped")
    expect(card).to_contain_text(f"to continue it: zlb retry {job}")
    expect(card.locator(".detail")).to_have_text(desk.status(job)["detail"])
    expect(page.locator("#status")).to_contain_text("The search is stopped")
    assert "module" not in str(server.read_offer())
    KEYBOARD.use(button(card, "Retry"))
    expect(card.locator(".state")).to_have_text("running")
    earn(page)
    desk("cancel", job)
