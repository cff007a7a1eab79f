"""Every control of the dashboard, operated with a real mouse and a real keyboard, in each state of a job."""

import hashlib
import json
import re
import signal
import subprocess
import sys

import pytest
from playwright.sync_api import expect

from tests.support import pages
from tests.support.firefox import ENTER, FIREFOX, drive, open_firefox
from tests.support.pages import HANDS, KEYBOARD, KEYBOARD_AT_NIGHT, MOUSE, button, open_card, start_lending
from tests.support.processes import ENOUGH_S, Tracker, free_endpoints, spawning, start_peer
from tests.support.web import WebServer

pytestmark = [pytest.mark.slow, pages.NEEDS_CHROMIUM]
steady_network, chromium, visit = pages.steady_network, pages.chromium, pages.visit
ENDLESS = {"range": "1T:9T", "difficulty": 200}
NEEDS_FILE = "test -e fixed || { echo cannot read {} >&2; exit 3; }"


class Office:
    """A tracker, a slow peer and `zlb web`, which all tests share."""

    def __init__(self, spawn, environment, folder):
        self._spawn, self._folder = spawn, folder
        self.state = {"ZLB_STATE_DIR": str(folder / "state")}
        self._environment = environment | self.state
        (self._endpoint,) = free_endpoints(1)
        self.start_tracker("--bootstrap")
        at_tracker = "--tracker", self._endpoint
        self.peer = start_peer(spawn, "--max-cpu", "5%", *at_tracker, more=self.state)
        self.server = WebServer(spawn, *at_tracker, "--lend", more=self.state)

    def start_tracker(self, *options):
        words = f"--data={self._folder / 'log'}", "--listen", self._endpoint, *options
        self.tracker = self._spawn(Tracker, "zlb.cli.commands.tracker", *words, more=self.state)
        self.tracker.wait_for("leads")

    def run(self, folder, command, *words):
        """Detach commands to this machine, and return their job."""
        line = sys.executable, "-m", "zlb", "run", "--detach", "--local", command, *words
        job = subprocess.check_output(line, env=self._environment, cwd=folder, text=True, timeout=ENOUGH_S)
        return job.strip()


@pytest.fixture(scope="module")
def shared_office(steady_network, environment, tmp_path_factory):
    with spawning(environment) as spawn:
        yield Office(spawn, environment, tmp_path_factory.mktemp("office"))


@pytest.fixture
def office(shared_office):
    yield shared_office
    server = shared_office.server
    for job in server.call("/api/jobs"):
        if job["state"] != "ended":
            server.call(f"/api/jobs/{job['job']}/cancel", {})


def expect_controls(card, state, *labels):
    expect(card.locator(".state")).to_have_text(state)
    expect(card.locator(".actions > :visible")).to_have_text(list(labels))


def steer_search(hand, page, job):
    """Take a running search through its states."""
    card = open_card(hand, page, job)
    expect_controls(card, "running", "Withdraw from browsers", "Pause", "Cancel")
    hand.use(button(card, "Withdraw from browsers"))
    hand.use(button(card, "Pause"))
    expect_controls(card, "paused", "Offer to browsers", "Resume", "Cancel")
    hand.use(button(card, "Offer to browsers"))
    hand.use(button(card, "Resume"))
    expect_controls(card, "running", "Withdraw from browsers", "Pause", "Cancel")
    page.once("dialog", lambda dialog: dialog.dismiss())
    hand.use(button(card, "Cancel"))
    expect_controls(card, "running", "Withdraw from browsers", "Pause", "Cancel")
    page.once("dialog", lambda dialog: dialog.accept())
    hand.use(button(card, "Cancel"))
    expect_controls(card, "cancelled", "Retry")
    hand.use(button(card, "Retry"))
    expect_controls(card, "running", "Withdraw from browsers", "Pause", "Cancel")
    hand.use(card.locator("summary"))
    expect(card.locator(".facts")).to_be_hidden()


def download_hits(hand, card):
    with card.page.expect_download() as download:
        hand.use(button(card, "Download hits"))
    return [line.split("\t")[0] for line in download.value.path().read_text().splitlines()]


@HANDS
def test_one_search_in_each_state(office, visit, hand):
    page = visit(office.server.url)
    steer_search(hand, page, office.server.submit(**ENDLESS))


@HANDS
def test_each_field_of_the_form_reaches_the_search(office, visit, hand):
    page = visit(office.server.url)
    form = page.get_by_role("dialog")
    hand.use(button(page, "New search"))
    hand.type(form.get_by_label("Range", exact=True), "9:1")
    hand.use(button(form, "Submit"))
    expect(form.get_by_role("alert")).to_contain_text("the range is reversed")
    hand.use(button(form, "Close"))
    hand.use(button(page, "New search"))
    expect(form.get_by_role("alert")).to_be_hidden()
    name = f"by {type(hand).__name__}"
    for label, text in {
        "Name": name,
        "Range": "0:1000",
        "Prefix": "ab",
        "Difficulty (zero bits)": "1.5",
    }.items():
        hand.type(form.get_by_label(label, exact=True), text)
    for field, label in {"kernel": "md5", "stop": "All hits", "match": "Equals a digest"}.items():
        hand.choose(form.locator(f"[name={field}]"), label)
    hand.type(form.get_by_label("Digest", exact=True), hashlib.md5(b"ab777").hexdigest())
    hand.toggle(form.get_by_label("Offer to browser volunteers"))
    with page.expect_request("**/api/jobs") as sent:
        hand.use(button(form, "Submit"))
    assert json.loads(sent.value.post_data)["offer"] is False
    expect(form).to_be_hidden()
    card = open_card(hand, page, name)
    expect_controls(card, "complete", "Download hits")
    assert download_hits(hand, card) == ["777"]


@HANDS
def test_the_invitation_and_the_filter(office, visit, hand):
    page = visit(office.server.url, permissions=["clipboard-read"])
    hand.use(button(page, "Invite browsers"))
    link = page.get_by_label("Lending link", exact=True)
    expect(link).to_have_value(re.compile("/lend#token="))
    first = link.input_value()
    hand.use(button(page, "Copy"))
    assert page.evaluate("navigator.clipboard.readText()") == first
    hand.use(button(page, "Revoke"))
    expect(link).to_have_value("")
    expect(page.locator("#qr")).to_be_hidden()
    hand.use(button(page, "Replace link"))
    expect(page.locator("#qr")).to_be_visible()
    assert link.input_value() not in ("", first)
    hand.use(button(page, "Close"))
    hand.type(page.get_by_label("Filter peers"), "no such peer")
    expect(page.get_by_text("No peer matches")).to_be_visible()
    expect(page.get_by_text("Start one with")).to_be_hidden()
    hand.type(page.get_by_label("Filter peers"), office.peer.node)
    expect(page.locator("#peers .peer")).to_have_count(1)


@KEYBOARD_AT_NIGHT
def test_a_failed_run_is_read_and_retried(office, visit, hand, tmp_path):
    job = office.run(tmp_path, NEEDS_FILE, ":::", *(f"item-{n}." for n in range(53)))
    office.server.wait_for("jobs", job=job, status="failed")
    office.server.wait_for("jobs", job=office.server.submit(range="0:9", difficulty=0), status="found")
    page = visit(office.server.url)
    card = page.locator(".job", has_text=job)
    expect(card.locator(".state")).to_have_text("failed")
    expect(card.locator(".facts")).to_be_hidden()
    expect_controls(open_card(hand, page, job), "failed", "Show failures", "Retry")
    hand.use(card.get_by_role("link"))
    items = page.locator(".item")
    for label, count in ("Next", 3), ("Previous", 50), ("Next", 3):
        hand.use(button(page, label))
        expect(items).to_have_count(count)
    hand.use(button(page, "Retry"))
    expect(page.locator("#page-number")).to_have_text("Page 1")
    office.server.wait_for("jobs", job=job, status="failed")
    hand.choose(page.get_by_label("Show", exact=True), "All ended")
    hand.type(page.get_by_label("Search items"), "item-7.")
    expect(items.locator(".verdict")).to_have_text(["run again after: exit code 3", "exit code 3"])
    was_open = items.last.evaluate("item => item.open")
    hand.use(items.last.locator("summary"))
    expect(items.last.locator(".errors")).to_be_visible(visible=not was_open)
    (tmp_path / "fixed").touch()
    hand.use(button(page, "Retry"))
    expect(items.last.locator(".verdict")).to_have_text("succeeded")
    expect_controls(page.locator(".job"), "complete")
    hand.use(page.get_by_role("link", name="All jobs"))
    expect(page.locator("#peers")).to_be_visible()


def test_a_page_shows_plain_output_then_the_successes_and_a_lost_server_once(office, spawn, visit, tmp_path):
    job = office.run(
        tmp_path, r"test -e fixed || { printf '\033[1;31mno {}\033[0m' >&2; exit 3; }", ":::", "it"
    )
    server = WebServer(spawn, "--peer", office.peer.endpoint, more=office.state)
    server.wait_for("jobs", job=job, status="failed")
    page = visit(server.url.replace("#", f"?job={job}#"))
    expect(page.locator(".item .errors pre")).to_have_text("no it")
    (tmp_path / "fixed").touch()
    MOUSE.use(button(page, "Retry"))
    expect(page.locator(".item .verdict").last).to_have_text("succeeded")
    assert server.process.end(signal.SIGTERM) == 0
    expect(page.locator("#problem")).to_contain_text("The server does not answer")
    expect(page.locator("#job-problem")).to_have_text("")


def test_the_form_refuses_a_huge_difficulty_and_a_card_says_that_it_omits_hits(office, visit):
    page = visit(office.server.url)
    job = office.server.submit(range="0:30", difficulty=0, stop="all")
    expect(open_card(MOUSE, page, job).locator(".hits-note")).to_have_text("These are the latest 20 of 30.")
    MOUSE.use(button(page, "New search"))
    MOUSE.type(field := page.get_by_label("Difficulty"), "1e30")
    assert field.evaluate("field => field.validity.rangeOverflow")


def test_a_running_run_is_steered_from_a_new_tab(office, visit, tmp_path):
    job = office.run(tmp_path, "sleep 600; echo {}", ":::", "first")
    listing = visit(office.server.url)
    with listing.context.expect_page() as opened:
        open_card(MOUSE, listing, job).get_by_role("link", name="Show items").click(button="middle")
    page = opened.value
    card = page.locator(".job")
    expect(page.locator(".item .name")).to_have_text(["first"])
    posts = []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url.split("/")[-1]))
    button(card, "Pause").click()
    expect_controls(card, "paused", "Resume", "Cancel")
    page.mouse.down(click_count=2)  # the second half of a double click
    page.mouse.up(click_count=2)
    KEYBOARD.use(button(card, "Resume"))
    expect_controls(card, "running", "Pause", "Cancel")
    page.once("dialog", lambda dialog: dialog.accept())
    KEYBOARD.use(button(card, "Cancel"))
    expect_controls(card, "cancelled", "Retry")
    expect(card.locator("summary")).to_be_focused()
    assert posts == ["pause", "resume", "cancel"] and "token" not in page.url


@KEYBOARD_AT_NIGHT
def test_the_oldest_of_twenty_jobs_can_be_reached(office, visit, hand):
    server = office.server
    ended = [server.submit(range=f"{n}:+1", difficulty=0) for n in range(19)]
    for job in ended:
        server.wait_for("jobs", job=job, status="found")
    running = server.submit(**ENDLESS)
    page = visit(server.url)
    hand.use(page.get_by_role("button", name=re.compile(r"Show \d+ older")))
    for number in 18, 9, 0:
        assert download_hits(hand, open_card(hand, page, ended[number])) == [str(number)]
    steer_search(hand, page, running)


@pytest.mark.nightly
@pytest.mark.skipif(FIREFOX is None, reason="firefox is not installed")
def test_firefox_steers_a_search_and_lends_to_it(office, tmp_path):
    server = office.server
    job = server.submit(**ENDLESS)

    async def steer_and_lend(tab):
        await tab.open(server.url)
        await tab.click(".job[open] summary", job)
        await tab.click(".job:not([open]) summary", job)
        await tab.click("button", "Pause")
        await tab.find("button", "Resume")
        await tab.press(ENTER)
        await tab.find("button", "Pause")
        await tab.open(server.call("/api/session")["lending"]["url"])
        await tab.click("button", "Start")
        await tab.find("#status", "Computing as")
        await tab.find("#credit:not([title='0'])")
        await tab.press(ENTER)
        await tab.find("#status", "Not running")

    with open_firefox(tmp_path) as firefox:
        drive(firefox, steer_and_lend)
    server.wait_for("credit", lambda row: row["name"].startswith("browser-"))


def test_a_tab_goes_on_when_its_search_is_retried(office, visit):
    server = office.server
    job = server.submit(**ENDLESS)
    page = visit(server.call("/api/session")["lending"]["url"])
    start_lending(MOUSE, page)
    for action, status in (
        ("cancel", "Computing as"),
        ("retry", "Waiting for work"),
        ("cancel", "Computing as"),
    ):
        expect(page.locator("#status")).to_contain_text(status)
        server.call(f"/api/jobs/{job}/{action}", {})


def test_errors_leave_when_the_tracker_is_back(office, visit):
    job = office.server.submit(**ENDLESS)
    page = visit(office.server.url)
    card = open_card(MOUSE, page, job)
    office.tracker.end(signal.SIGKILL)
    MOUSE.use(button(card, "Pause"))
    expect(card.get_by_role("alert")).to_contain_text(re.compile("tracker.*may still take effect"))
    expect(page.locator("#problem")).to_contain_text("tracker")
    office.start_tracker()
    expect(page.get_by_role("alert")).to_have_count(0)
