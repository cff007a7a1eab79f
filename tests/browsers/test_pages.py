"""Whole searches with a user's kernel in real browsers."""

import platform
import signal

import pytest
from playwright.sync_api import expect

from tests.support import pages
from tests.support.browsers import LAN_NAME
from tests.support.firefox import FIREFOX, drive, open_firefox
from tests.support.lent_searches import (
    PLANTED,
    START,
    LentSearch,
    count_by_browsers,
    list_planted,
    write_kernel,
)
from tests.support.pages import MOUSE, button, read_credit, read_name, start_lending
from tests.support.ports import free_ports
from tests.support.processes import ENOUGH_S, Peer, start_peer
from tests.support.waiting import wait_until
from tests.support.web import HOSTILE, WebServer
from zlb.browsers.sessions import NOT_RUNNING

pytestmark = [pytest.mark.slow, pages.NEEDS_CHROMIUM]
steady_network, chromium, visit = pages.steady_network, pages.chromium, pages.visit
LOCAL = "--local=1", "--all"
NARROW = {"ZLB_SIMD": "sse2" if platform.machine() == "x86_64" else "generic"}
"""A browser's vectors, so that it gets a similar share on all machines."""


@pytest.fixture
def page(visit):
    return visit("about:blank", viewport=pages.PHONE)


def finish(search):
    """Let it run until a browser has found a hit. Return the browsers' credit."""
    while not search.process.wait_for_event("hit")["peer"].startswith("browser-"):
        pass
    done = search.interrupt()
    search.check_planted(done)
    assert count_by_browsers(done) > 0 and not search.list_events("accused")
    return count_by_browsers(done)


def test_a_tab_and_its_credit_outlast_an_interrupted_command(spawn, page, tmp_path):
    (port,) = free_ports(1)
    options = write_kernel(tmp_path), *LOCAL, f"--host={LAN_NAME}", f"--listen=127.0.0.1:{port}"
    search = LentSearch(spawn, *options, f"--name={HOSTILE}")
    page.goto(search.url)
    expect(page.locator("#own-code")).to_be_visible()
    expect(page.locator("#searches")).to_be_hidden()
    expect(page.locator("#jobs")).to_contain_text(HOSTILE)
    name = start_lending(MOUSE, page)
    earned = finish(search)
    expect(page.locator("#jobs")).to_contain_text("Stopped: ")
    assert read_credit(page) == earned and page.evaluate("document.documentElement.scrollWidth") <= 360
    again = LentSearch(spawn, *options)
    assert again.url == search.url
    expect(page.locator("#status")).to_have_text(f"Computing as {name}")
    earned += finish(again)
    expect(page.locator("#credit")).to_have_attribute("title", f"{earned:,}")

    source = PLANTED.replace("return ", "return bool(__import__('re').match('x', str(n))) or ")
    other = LentSearch(spawn, write_kernel(tmp_path, source), *options[1:])
    expect(page.locator("#status")).to_have_text("Not running")
    assert other.url != search.url, "its visitors could read another kernel"
    page.goto(other.url)
    expect(page.locator("#obstacle")).to_contain_text("zlb cannot compile")
    expect(page.locator("#toggle")).to_be_hidden()
    assert (read_name(page), read_credit(page)) == (name, earned)


def test_chromium_helps_a_search_to_its_end(spawn, page, visit, tmp_path):
    searched = range(10**9 - 10**8, 10**9 + 2 * 10**8)
    watcher = visit("about:blank")
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL, searched=searched, more=NARROW)
    for one in watcher, page:
        one.goto(search.url)
    MOUSE.use(button(page, "Start"))
    done = search.wait()
    assert (search.code, search.hits) == (0, list_planted(searched)) and count_by_browsers(done) > 0
    for one in watcher, page:
        expect(one.locator("#jobs")).to_contain_text("Thank you.")
        expect(one.locator("#toggle")).to_be_hidden()
        expect(one.locator("#own-code")).to_be_visible()
    assert read_credit(page) == count_by_browsers(done)


@pytest.mark.nightly
def test_a_tab_joins_a_repeated_search_and_its_share_is_told_truthfully(spawn, page, tmp_path):
    (port,) = free_ports(1)
    words = write_kernel(tmp_path), *LOCAL, "--lend", f"--listen=127.0.0.1:{port}"

    def start(searched):
        return spawn(Peer, "zlb.cli.commands.submit", *words, f"--range={searched}", more=NARROW)

    first = start(f"{START}:+{3 * 10**8}")
    page.goto(first.wait_for("Lend a browser: (.*)")[1])
    first.wait_for("The link works while this command runs")
    MOUSE.use(button(page, "Start"))
    first.wait_for("browsers did .* of the work, but saved 0.*this machine has repeated the rest")
    expect(page.locator("#problem")).to_contain_text("Lending has ended")
    first.popen.wait(ENOUGH_S)
    with page.expect_event("requestfailed"):
        pass
    second = start(f"{START}:{2 * START}")
    expect(page.locator("#status")).to_contain_text("Computing as")
    expect(page.locator("#problem")).to_have_text("")
    second.end(signal.SIGINT)
    expect(page.locator("#problem")).to_have_text(NOT_RUNNING)
    for _ in range(2):  # the first attempt to reconnect has failed when the second begins
        page.wait_for_event("websocket")
    expect(page.locator("#problem")).to_have_text(NOT_RUNNING)


def test_a_tab_learns_its_whole_credit_after_its_link_has_ended(spawn, page):
    """A page is told its credit once a second, and the last slices are credited after its session has ended."""
    native = start_peer(spawn, "--nice=0", "--max-cpu=5%")
    server = WebServer(spawn, "--peer", native.endpoint, "--lend")
    page.goto(server.lend_url)
    name = start_lending(MOUSE, page)
    job = server.call("/api/jobs", {"range": f"{START}:+8T", "difficulty": 200})["job"]
    expect(page.locator("#credit")).not_to_have_text("0")
    server.call("/api/lending/revoke", {})
    expect(page.locator("#status")).to_have_text("Not running")
    server.call(f"/api/jobs/{job}/cancel", {})
    server.wait_for("jobs", job=job, status="cancelled")

    def list_credit():
        return [int(row["integers"]) for row in server.call("/api/credit") if row["node"].startswith(name)]

    wait_until(lambda: list_credit() == [read_credit(page)])


@pytest.mark.nightly
@pytest.mark.skipif(FIREFOX is None, reason="firefox is not installed")
def test_firefox_helps_a_search_to_its_end(spawn, tmp_path):
    searched = range(START, START + 5 * 10**8)
    with open_firefox(tmp_path) as firefox:
        search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL, searched=searched, more=NARROW)

        async def lend(tab):
            await tab.open(search.url)
            await tab.click("button", "Start")
            await tab.find("#status", "Computing as")

        drive(firefox, lend)
        done = search.wait()
    assert (search.code, search.hits) == (0, list_planted(searched)) and count_by_browsers(done) > 0
