"""Both pages across machines: browsers, servers, submitters and keepers each have a network namespace."""

import itertools
import json
import shlex
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.support import pages
from tests.support.browsers import CHROMIUM, LAN_NAME, launch_chromium
from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.lent_searches import ENDLESS, PLANTED, STEP, LentSearch, write_kernel
from tests.support.pages import KEYBOARD, MOUSE, PHONE, button, open_card, start_lending
from tests.support.processes import ENOUGH_S, Peer, Process
from tests.support.skips import needs_programs
from tests.support.waiting import wait_until
from zlb.protocols.membership.admission import GridRole

pytestmark = [pytest.mark.slow, pages.NEEDS_CHROMIUM, pytest.mark.nightly]
OPENSSL = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=test"
SEARCH = (
    "submit",
    "--algo=puzzle.py",
    f"--range={ENDLESS.start}:{ENDLESS.stop}",
    "--all",
    "--detach",
    "--lend",
)


@pytest.fixture
def internet():
    if why := explain_unavailable():
        pytest.skip(why)
    with Internet() as internet:
        yield internet


@pytest.fixture
def lab(internet, tmp_path, spawn):
    return Lab(internet, tmp_path, spawn)


@pytest.fixture
def open_browser(tmp_path):
    """Return a function that starts a browser on a host. For it, `LAN_NAME` is the host `server`."""
    with sync_playwright() as playwright, ExitStack() as browsers:

        def open_browser(host, server):
            program = tmp_path / f"chromium-{next(numbers)}"
            program.write_text(f'#!/bin/sh\nexec {shlex.join(host.command(CHROMIUM))} "$@"\n')
            program.chmod(0o755)
            browser = browsers.enter_context(launch_chromium(playwright, str(program), server.address))
            context = browser.new_context(ignore_https_errors=True, viewport=PHONE)
            context.set_default_timeout(1000 * ENOUGH_S)
            return context

        numbers = itertools.count()
        yield open_browser


@pytest.fixture
def phone(lab, open_browser):
    """A browser behind NAT, for which `LAN_NAME` is the owner's machine."""
    return open_browser(lab.internet.add_host(nat=True), lab.machines["owner"].host)


def test_two_visitors_at_different_addresses_confirm_each_other(internet, open_browser, spawn, tmp_path):
    home = internet.add_host()
    words = write_kernel(tmp_path), "--local=1", "--all", "--listen=0.0.0.0:8700", f"--host={LAN_NAME}"
    search = LentSearch(partial(spawn, prefix=home.command()), *words)
    visitors, slices = [], (set(), set())

    def note_slice(own, text):
        if (message := json.loads(text))["type"] == "run":
            own.add(message["run"])

    for own in slices:
        page = open_browser(internet.add_host(nat=True), home).new_page()
        page.on("websocket", lambda socket, own=own: socket.on("framereceived", partial(note_slice, own)))
        page.goto(search.url)
        visitors.append((page, start_lending(MOUSE, page)))

    def have_shared_slices():
        page.evaluate("0")  # which delivers the events
        return len(slices[0] & slices[1]) >= 3

    wait_until(have_shared_slices)
    for page, _ in visitors:
        expect(page.locator("#credit")).not_to_have_text("0")
    search.process.wait_for_event("hit")
    done = search.interrupt()
    search.check_planted(done)
    assert not search.list_events("accused")
    assert all(any(line["peer"].startswith(name) for line in done["credit"]) for _, name in visitors)


@pytest.mark.timeout(400)
def test_the_job_of_a_dead_keeper_has_no_answer_until_it_is_forgotten(lab, open_browser, spawn):
    job = lab.zlb(
        "laptop", "run", "--detach", "--keeper=keeper", "sleep 600 # {}", ":::", *"123456"
    ).out.strip()
    cards = {}
    for name in "laptop", "owner":
        machine = lab.machines[name]
        server = spawn(
            Process, "zlb.cli.main", "web", "--json", prefix=machine.host.command(), more=machine.environment
        )
        page = open_browser(machine.host, machine.host).new_page()
        page.goto(server.wait_for_event("listening")["url"])
        cards[name] = page.locator(".job", has_text=job)
        expect(cards[name].locator(".state")).to_have_text("running")
    lab.wait_until(lambda: "worker" in lab.zlb("laptop", "status", job).out)
    lab.switch_off("keeper")
    for card in cards.values():
        expect(card.locator(".state")).to_have_text("no answer")
    assert "no answer" in lab.zlb("owner", "jobs").out
    lab.zlb("laptop", "forget", job)
    expect(cards["laptop"]).to_have_count(0)
    assert job not in lab.zlb("laptop", "jobs").out


@needs_programs("openssl")
@pytest.mark.timeout(400)
def test_the_owner_steers_and_lends_what_other_machines_have_submitted(lab, phone, spawn, tmp_path):
    owner, where = lab.machines["owner"], lab.add_machine("tracker", GridRole.TRACKER)

    def start(machine, kind, *words):
        return spawn(kind, "zlb.cli.main", *words, prefix=machine.host.command(), more=machine.environment)

    start(where, Peer, "tracker", "--listen", "tcp://*:7101").wait_for("leads")
    tracker = f"--tracker={where.endpoint(7101)}"
    (lab.home / "puzzle.py").write_text(PLANTED.replace(str(STEP), "10**9"))
    run = lab.zlb("laptop", "run", "--detach", "--keeper=keeper", "echo no {} >&2; exit 3", ":::", "it")
    far = lab.zlb("laptop", *SEARCH, tracker, "--name=far").out.strip()
    lab.start_peer("owner")  # which keeps all searches from now on
    near = lab.zlb("laptop", *SEARCH, tracker, "--name=near").out.strip()
    subprocess.run(OPENSSL.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = f"--cert={tmp_path / 'cert'}", f"--key={tmp_path / 'key'}", f"--host={LAN_NAME}"
    links = start(owner, Process, "web", "--json", "--lend", f"--offer={far}", tracker, *tls).wait_for_event(
        "listening"
    )

    page, dashboard = phone.new_page(), phone.new_page()
    page.goto(links["lend_url"])
    expect(page.locator("#obstacle")).to_contain_text("far: its kernel is on another machine")
    expect(button(page, "Start")).to_be_hidden()
    dashboard.goto(links["url"])
    card = open_card(MOUSE, dashboard, far)
    MOUSE.use(button(card, "Pause"))
    expect(card.locator(".state")).to_have_text("paused")
    KEYBOARD.use(button(open_card(KEYBOARD, dashboard, near), "Offer to browsers"))
    expect(page.locator("#jobs")).to_contain_text("Now: near")
    name = start_lending(MOUSE, page)
    expect(page.locator("#credit")).not_to_have_text("0")
    assert page.evaluate("isSecureContext") and name in lab.zlb("laptop", "credit", near, tracker).out

    card = open_card(MOUSE, dashboard, run.out.strip())
    expect(card.locator(".about")).to_contain_text("kept by keeper")
    MOUSE.use(card.get_by_role("link", name="Show failures"))
    expect(dashboard.locator(".item .errors pre")).to_have_text("no it")
    MOUSE.use(button(dashboard, "Retry"))
    expect(dashboard.locator(".job .notice")).to_contain_text("only zlb retry on")
    lab.zlb("laptop", "retry", run.out.strip())
    MOUSE.choose(dashboard.get_by_label("Show", exact=True), "All ended")
    expect(dashboard.locator(".item")).to_have_count(2)
