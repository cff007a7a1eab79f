"""`zlb submit --lend` with real processes, and simulated tabs. `test_pages.py` has real browsers."""

import hashlib
import re
import socket
import urllib.error
import urllib.request
from random import Random

import pytest

from tests.support.coordinators import emitted
from tests.support.lent_searches import (
    PLANTED,
    START,
    STEP,
    LentSearch,
    count_by_browsers,
    list_planted,
    write_kernel,
)
from tests.support.processes import Tracker, free_endpoints, read_hint
from tests.support.simulated_tabs import skip_a_tenth, skip_all
from tests.support.waiting import wait_until
from zlb.cli.output.lending_link import print_link
from zlb.core.config import CoordinatorConfig
from zlb.core.events import JobSnapshot
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.search import checkpoint_file
from zlb.search.checkpoint_file import SearchCheckpoint

pytestmark = pytest.mark.slow
LOCAL = "--local=1", "--all"
ON_LOOPBACK = "--lend", "--listen=127.0.0.1:0"


def fetch(url, token=""):
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"X-Zlb-Token": token})) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def fetch_info(url):
    base, _, token = url.partition("#token=")
    return fetch(f"{base}/info", token)[1]


def test_cheats_are_banned_and_their_work_is_repeated(spawn, open_tab, tmp_path):
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL)
    honest = open_tab(search.url, per_s=1e6)
    idle, lazy = (open_tab(search.url, tamper=tamper, per_s=1e7) for tamper in (skip_all, skip_a_tenth))
    wait_until(lambda: honest.tab.credit and not idle.is_alive() and not lazy.is_alive())
    assert idle.tab.answered <= 2, "it has two slices at a time"
    again = open_tab(search.url, secret=lazy.tab.secret)
    again.join()
    assert all("banned" in visit.tab.farewell["reason"] for visit in (idle, lazy, again))
    search.process.wait_for_event("hit")
    done = search.interrupt()
    search.check_planted(done)
    assert len(search.list_events("accused")) == 2
    (credited,) = (line for line in done["credit"] if line["peer"].startswith("browser-"))
    assert credited["peer"].startswith(honest.tab.name)
    honest.join()
    assert honest.tab.farewell["retry"] and honest.tab.credit == int(credited["integers"])


NONSENSE = [
    lambda fields, result: None,
    lambda fields, result: "[" * 10_000,
    lambda fields, result: result | {"run": -1},
    lambda fields, result: result | {"stopped": 0, "checksums": []},
    lambda fields, result: result | {"stopped": 2**32 - 1},
    lambda fields, result: result | {"records": [[0, "9" * 19]]},
    lambda fields, result: result | {"records": [[0, "-999"]]},
    lambda fields, result: result | {"records": [[fields["count"] - 1, "5"]]},
    lambda fields, result: result | {"records": None},
    lambda fields, result: result | {"busy_ms": 1e9},
]


def test_no_tab_ends_or_holds_up_a_search(spawn, open_tab, tmp_path):
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL)
    visits = [open_tab(search.url, tamper=tamper, per_s=1e6) for tamper in NONSENSE]
    wait_until(lambda: all(visit.tab.busy_s for visit in visits))
    while int(search.process.wait_for_event("hit")["n"]) < START + 10**8:
        pass
    done = search.interrupt()
    search.check_planted(done)
    assert search.code == 130 and len(search.list_events("accused")) == 6


def test_the_lowest_hit_is_found_beside_a_silent_tab(spawn, open_tab, tmp_path):
    lowest = START + 3 * 10**8
    source = PLANTED.replace(f"n % {STEP} == 7", f"n >= {lowest} and n % 10**6 == 0")
    search = LentSearch(spawn, write_kernel(tmp_path, source), "--local=1", "--lowest")
    open_tab(search.url, per_s=1e6)  # this machine has to repeat what a tab does
    open_tab(search.url, tamper=lambda fields, result: None)
    search.wait()
    assert (search.code, search.hits) == (0, [lowest])


def test_a_slow_tab_does_not_keep_a_hit_waiting(spawn, open_tab, tmp_path):
    search = LentSearch(spawn, write_kernel(tmp_path, PLANTED.replace(str(STEP), "10**8")), *LOCAL)
    fields = []
    open_tab(search.url, per_s=20_000, tamper=lambda sent, result: fields.append(sent) or result)
    wait_until(lambda: any(int(one["start"]) > START + 10**8 for one in fields))
    beyond = int(fields[-1]["start"]) + 10**8
    while not set(range(START + 7, beyond, 10**8)) <= set(search.hits):
        search.process.wait_for_event("hit")


def test_a_checkpoint_keeps_the_work_and_the_share_of_tabs(spawn, submit, open_tab, tmp_path):
    options = write_kernel(tmp_path), *LOCAL, f"--checkpoint={tmp_path / 'saved'}"
    for _ in range(2):
        search = LentSearch(spawn, *options)
        visit = open_tab(search.url)
        wait_until(lambda visit=visit: visit.tab.credit)
        while int(search.process.wait_for_event("hit")["n"]) < START + 10**6:  # the first slices are tiny
            pass
        search.check_planted(search.interrupt())
    resumed = submit(*options, f"--range={START}:{2 * START}", "--timeout=0.1s")
    assert "browsers did" in resumed.err


def test_a_cheats_integers_leave_the_checkpoint_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoint_file, "SAVE_INTERVAL_S", 3600)
    job = SearchJob("j", "md5", b"\x80", ((0, 99),), StopRule.ALL, 0)
    coordinator = Coordinator(
        "c",
        1,
        job,
        Oracle(lambda n: None),
        CoordinatorConfig(),
        Random(0),
        links=NO_LINKS,
        emits_snapshots=True,
    )
    coordinator.on_start(0)
    (snapshot,) = emitted(coordinator.on_caught(1, "browser-a", "lied"), JobSnapshot)
    checkpoint = SearchCheckpoint(job, tmp_path / "saved")
    with checkpoint.record(lambda event: None) as listen:
        listen(snapshot)
        wait_until((tmp_path / "saved").exists)


def test_a_certificate_names_the_tabs(spawn, open_tab, zlb, tmp_path):
    search = LentSearch(spawn, "--algo=md5", "--difficulty=24", *LOCAL, f"--certificate={tmp_path / 'proof'}")
    visit = open_tab(search.url)
    wait_until(lambda: visit.tab.credit)
    search.interrupt()
    assert visit.tab.name in (tmp_path / "proof").read_text()
    assert "browser-" in zlb("verify", str(tmp_path / "proof")).out


def test_tabs_get_a_share_of_short_subjobs(spawn, open_tab, tmp_path):
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL, "--chunk=1e6")
    visit = open_tab(search.url)
    wait_until(lambda: visit.tab.credit > 3 * 10**7)
    search.check_planted(search.interrupt())


def test_tabs_work_beside_a_peer(spawn, peer, open_tab, tmp_path):
    native = peer("--simd", "hashlib")
    search = LentSearch(spawn, write_kernel(tmp_path), "--all", "--peer", native.endpoint)
    visit, cheat = open_tab(search.url), open_tab(search.url, tamper=skip_a_tenth, per_s=1e7)
    wait_until(lambda: visit.tab.credit and not cheat.is_alive())
    while search.process.wait_for_event("hit")["peer"] != native.node:
        pass
    done = search.interrupt()
    search.check_planted(done)
    assert count_by_browsers(done) > 0


@pytest.mark.parametrize("place", ["alone", "peer", "tracker"])
def test_tabs_search_a_built_in_hash(spawn, peer, open_tab, tmp_path, place):
    where = ["--local=1"]
    if place == "peer":
        where = ["--peer", peer("--max-cpu", "20%").endpoint]
    elif place == "tracker":
        where = ["--tracker", *free_endpoints(1)]
        spawn(
            Tracker, "zlb.cli.commands.tracker", f"--data={tmp_path}", "--bootstrap", "--listen", where[1]
        ).wait_for("leads")
        peer("--max-cpu", "20%", *where)
    search = LentSearch(
        spawn, "--algo=md5", "--difficulty=20", "--all", *where, searched=range(START, START + 5 * 10**10)
    )
    assert '"own_code":false' in fetch_info(search.url)
    honest = open_tab(search.url, greeting={})
    cheat = open_tab(search.url, tamper=lambda _, result: result | {"passed": [[] for _ in result["passed"]]})
    wait_until(lambda: honest.tab.credit and not cheat.is_alive())
    while not (hit := search.process.wait_for_event("hit"))["peer"].startswith(honest.tab.name):
        pass
    assert hashlib.md5(hit["n"].encode()).digest()[-2:] == bytes(2)
    assert "banned" in cheat.tab.farewell["reason"]


def test_the_link_opens_only_the_lending_page(spawn, open_tab, tmp_path):
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL, "--owner=Room 12")
    origin, _, token = search.url.partition("/lend#token=")
    assert '"owner":"Room 12"' in fetch_info(search.url) and '"own_code":true' in fetch_info(search.url)
    for path in "/", "/api/jobs", "/api/session", "/api/live", "/metrics", "/static/..%2froutes.py":
        assert fetch(origin + path, token)[0] == 404
    for path in "info", "socket", "programs/0":
        assert fetch(f"{origin}/lend/{path}", "wrong")[0] == 403
    unannounced = open_tab(search.url, greeting={})
    unannounced.join()
    assert "press Start again" in unannounced.tab.farewell["reason"] and not unannounced.tab.busy_s


def test_the_search_outlasts_its_link(spawn, tmp_path, capfd):
    search = LentSearch(spawn, write_kernel(tmp_path), *LOCAL, "--expires=1s")
    said = []
    wait_until(lambda: said.append(capfd.readouterr().err) or "link has expired" in "".join(said))
    assert "expired or revoked" in fetch_info(search.url)
    search.process.wait_for_event("hit")
    search.interrupt()
    assert search.code == 130


UNUSABLE = {
    "patched": (
        "import math\nmath.gcd = lambda a, b: a",
        "return math.gcd(n, 1) == 77",
        "has replaced math.gcd",
    ),
    "re": ("import re\n", "return bool(re.match('77$', str(n)))", "line 6: zlb cannot compile `re.match`"),
    "lock": ("import threading\nLOCK = threading.Lock()", "return LOCK and n == 77", "cannot get the kernel"),
}


@pytest.mark.parametrize("name", UNUSABLE)
def test_the_terminal_and_the_page_say_why_tabs_cannot_help(spawn, tmp_path, capfd, name):
    head, body, why = UNUSABLE[name]
    source = f"{head}\nimport zlb\n@zlb.kernel\ndef puzzle(n):\n    {body}\n"
    search = LentSearch(spawn, write_kernel(tmp_path, source), *LOCAL, searched=range(START))
    wait_until(lambda: why in fetch_info(search.url))
    search.process.wait_for_event("hit")
    search.interrupt()
    assert search.hits == [77] and re.search(f"browsers cannot help.*{why}", capfd.readouterr().err)


def test_the_command_says_what_visitors_learn_and_repeats_its_options(submit, tmp_path):
    answer = submit(write_kernel(tmp_path), *LOCAL, *ON_LOOPBACK, "--range=1T:2T", "--timeout=0.5s")
    assert re.search(r"^Lend a browser: http://127.0.0.1:\d+/lend#token=", answer.err, re.MULTILINE)
    assert "Only this machine" in answer.err and "can read the compiled kernel" in answer.err
    assert "--lend" in read_hint(answer.err)[0] and "Lend" not in answer.out


def test_only_the_option_lends(submit, tmp_path):
    variables = {"ZLB_LEND": "1", "ZLB_KEY": "missing", "ZLB_EXPIRES": "never", "ZLB_LISTEN": "?"}
    answer = submit(write_kernel(tmp_path), *LOCAL, "--range=:300k", more=variables)
    assert answer.integers == list_planted(range(300_000)) and "Lend" not in answer.err


CONFLICTS = {
    "--owner needs --lend": ["--owner=me"],
    "--verify none cannot": [*ON_LOOPBACK, "--verify=none"],
    "--verify quorum cannot": [*ON_LOOPBACK, "--verify=quorum:2", "--peer=127.0.0.1:9"],
    "--key needs --cert": [*ON_LOOPBACK, f"--key={__file__}"],
    "--listen belongs to zlb web": [*ON_LOOPBACK, "--detach", "--tracker=127.0.0.1:9"],
    "--words and --lend cannot": ["--lend", f"--words={__file__}"],
}


@pytest.mark.parametrize("message", CONFLICTS)
def test_conflicts_are_refused(submit, message):
    answer = submit("--difficulty=8", *CONFLICTS[message])
    assert answer.code == 2 and message in answer.err


def test_a_named_address_that_is_taken_is_an_error(submit):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        answer = submit(
            "--difficulty=8", "--local=1", "--lend", f"--listen=127.0.0.1:{taken.getsockname()[1]}"
        )
    assert "cannot listen" in answer.err and answer.code != 0


def test_a_class_kernel_is_searched_without_a_link(submit):
    answer = submit(
        "--algo=examples/crc32/crc_kernel.py", "--difficulty=8", "-r:9k", "--local=1", *ON_LOOPBACK
    )
    assert answer.code == 0 and "--lend has no effect" in answer.err and "http" not in answer.err


@pytest.mark.parametrize(
    ("host", "reach"),
    [
        ("192.168.1.7", "LAN"),
        ("100.64.0.1", "LAN"),
        ("desk.local", "LAN"),
        ("[::1]", "machine"),
        ("example.org", ""),
    ],
)
def test_a_link_says_how_far_it_reaches(capsys, host, reach):
    print_link(f"http://{host}:8700/lend#token=x", 0, has_qr_code=False)
    _, _, *notes = capsys.readouterr().out.splitlines()
    assert len(notes) == bool(reach) and all(f"this {reach}" in note for note in notes)
