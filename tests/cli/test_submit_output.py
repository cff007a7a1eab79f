"""`zlb submit`: what goes to stdout, what to stderr, and how it ends."""

import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import Result

from zlb.cli.output.job_report import TextResults, read_result, zero_bits
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    EndpointSilent,
    HitFound,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Notice,
    WorkerAccused,
)
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS
from zlb.core.load import Load
from zlb.drivers.state_dir import State
from zlb.nodes.peer_survey import PeerSeen
from zlb.protocols.search.verification.trust import STRANGER
from zlb.wire import values

Call = Callable[..., Result]
Measured = Callable[[str, float], None]

HIT = "828028\td95f19b5269418c0d4479fa61b8e7696aa8df197082b431a65ff37595c100000\n"
SECOND = 10**9


def lines(result: Result) -> list[dict[str, Any]]:
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_plain(submit: Call, grid: Any) -> None:
    result = submit("-d", "20")
    assert (result.exit_code, result.stdout) == (0, HIT)
    assert result.stderr == (f"{grid.job.id}: found after 1.05 M tries in 0.41 s (2.56 M/s, 1 peer)\n")


def test_quiet(submit: Call) -> None:
    result = submit("-d", "20", "-q")
    assert (result.stdout, result.stderr) == (HIT, "")


def test_quiet_still_says_why_a_job_failed(submit: Call, grid: Any) -> None:
    grid.ending = lambda job: grid.ended(job, status="failed", detail="every peer is banned")
    result = submit("-d", "20", "-q")
    assert (result.exit_code, result.stderr) == (6, f"{grid.job.id} failed: every peer is banned\n")


def test_a_name_is_shown(submit: Call, grid: Any) -> None:
    assert submit("-d", "20", "--name", "scan 7").stderr.startswith(f"scan 7 ({grid.job.id}): found")


def test_who_was_found_out_is_told(submit: Call, grid: Any) -> None:
    accusations = ("missed test sample 17", 4096), ("reported a false hit", 0)
    grid.script = lambda job: [WorkerAccused(job, "p-1", why, again) for why, again in accusations]
    said = submit("-d", "20").stderr.splitlines()[:2]
    banned = "p-1 failed a check (missed test sample 17) and is banned from this job"
    assert said[0] == f"{banned}; 4096 integers are searched again"
    assert said[1] == "p-1 failed a check (reported a false hit) and is banned from this job"
    assert submit("-d", "20", "-q").stderr == ""
    told = [line for line in lines(submit("-d", "20", "--json")) if line["event"] == "accused"]
    assert told[0] == {
        "event": "accused",
        "job": grid.calls[-1].job.id,
        "peer": "p-1",
        "why": "missed test sample 17",
        "again": "4096",
    }
    assert told[1]["again"] == "0"


def test_work_done_twice_is_told(submit: Call, grid: Any) -> None:
    grid.ending = lambda job: grid.ended(job, recomputed=12_345)
    assert submit("-d", "20").stderr.endswith("about 12345 integers were searched twice\n")
    grid.ending = lambda job: grid.ended(job, "failed", "broken", recomputed=12_345)
    assert "searched twice" not in submit("-d", "20").stderr


def test_json(submit: Call, grid: Any) -> None:
    accepted, hit, done = lines(submit("-d", "20", "--json"))
    job = grid.job.id
    assert accepted == {
        "event": "accepted",
        "job": job,
        "range": ["0", "4294967296"],
        "expected_hits": 4096.0,
        "peers": 1,
    }
    assert hit == {
        "event": "hit",
        "job": job,
        "n": "828028",
        "digest": "d95f19b5269418c0d4479fa61b8e7696aa8df197082b431a65ff37595c100000",
        "bits": 20,
        "peer": "p-3f",
    }
    assert done == {
        "event": "done",
        "job": job,
        "status": "found",
        "tested": "1048576",
        "recomputed": "0",
        "elapsed_s": 0.41,
        "hashrate": 2557502.4,
        "credit": [{"peer": "p-3f", "integers": "1048576", "reward_ppm": 1_000_000}],
    }


def test_json_of_several_ranges_and_a_name(submit: Call) -> None:
    accepted = lines(submit("-d", "2", "--json", "--name", "x", "-r", "20:24", "-r", "0:4"))[0]
    assert accepted["range"] == ["0", "24"]
    assert accepted["ranges"] == [["0", "4"], ["20", "24"]]
    assert (accepted["name"], accepted["expected_hits"]) == ("x", 2.0)


@pytest.mark.parametrize(("verbose", "expected"), [((), 0), (("-v",), 3)])
def test_json_progress_comes_once_a_second_when_verbose(
    submit: Call, grid: Any, verbose: tuple[str, ...], expected: int
) -> None:
    def script(job: Any) -> list[Any]:
        moves = [grid.progress(job, n * SECOND // 10, n << 20) for n in range(21)]
        return [NeighbourUp("p-3f"), *moves]

    grid.script = script
    said = [line for line in lines(submit("-d", "20", "--json", *verbose)) if line["event"] == "progress"]
    assert len(said) == expected
    if said:
        job = grid.job.id
        assert said[1] == {
            "event": "progress",
            "job": job,
            "done": "10485760",
            "size": "4294967296",
            "hits": "0",
            "elapsed_s": 1.0,
            "hashrate": 10485760.0,
            "peers": 1,
        }


def test_accepted_waits_for_all_that_were_dialled(submit: Call, grid: Any) -> None:
    grid.script = lambda job: [NeighbourUp("p-1"), NeighbourUp("p-2"), *grid.found(job)[1:]]
    accepted = lines(submit("-d", "20", "--json", "--peer", "ipc://a", "--peer", "ipc://b"))[0]
    assert (accepted["event"], accepted["peers"]) == ("accepted", 2)


@pytest.mark.parametrize("then", ["progress", "hit", "end"])
def test_accepted_does_not_wait_for_the_silent(submit: Call, grid: Any, then: str) -> None:
    def script(job: Any) -> list[Any]:
        more = {"progress": [grid.progress(job, 1)], "hit": grid.found(job)[1:], "end": []}
        return [grid.progress(job, 0, workers=0), NeighbourUp("p-1"), *more[then]]

    grid.script = script
    said = lines(submit("-d", "20", "--json", "--peer", "ipc://a", "--peer", "ipc://b"))
    assert (said[0]["event"], said[0]["peers"]) == ("accepted", 1)
    assert [line["event"] for line in said].count("accepted") == 1


@pytest.mark.parametrize(
    ("status", "detail", "code", "shown"),
    [
        ("found", "", 0, "found"),
        ("complete", "", 0, "complete"),
        ("exhausted", "", 3, "exhausted"),
        ("cancelled", "timeout", 4, "timeout"),
        ("cancelled", "interrupted", 130, "cancelled"),
        ("cancelled", "no reason", 6, "cancelled"),
        ("failed", "p-1 reported a false hit", 6, "failed"),
    ],
)
def test_how_jobs_end(submit: Call, grid: Any, status: str, detail: str, code: int, shown: str) -> None:
    grid.ending = lambda job: grid.ended(job, status, detail)
    result = submit("-d", "20", "--json")
    assert result.exit_code == code
    assert lines(result)[-1]["status"] == shown
    assert lines(result)[-1].get("detail") == (detail if status == "failed" else None)
    assert f": {'not found' if shown == 'exhausted' else shown}" in result.stderr
    assert shown == "timeout" or detail in result.stderr


@pytest.mark.parametrize("code", [ExitCode.UNREACHABLE, ExitCode.FAILED, ExitCode.USAGE])
def test_errors_are_one_line_and_a_code(submit: Call, grid: Any, code: ExitCode) -> None:
    grid.script, grid.error = lambda job: [], ZlbError("no peer answers at ipc://a", code)
    result = submit("-d", "20", "--json")
    assert (result.exit_code, result.stdout) == (int(code), "")
    assert result.stderr == "zlb submit: no peer answers at ipc://a\n"


def test_a_refusal_is_told_once(submit: Call, grid: Any) -> None:
    grid.script = lambda job: [NeighbourRefused("ipc://a", 1, "version 1 is not 2")]
    grid.error = ZlbError("ipc://a refused: version 1 is not 2", ExitCode.UNREACHABLE)
    result = submit("-d", "20", "-q")
    assert (result.exit_code, result.stderr) == (5, "ipc://a refused: version 1 is not 2\n")


def test_an_impatient_user(submit: Call, grid: Any) -> None:
    grid.error = KeyboardInterrupt()
    result = submit("-d", "20")
    assert (result.exit_code, result.stderr) == (130, "")


def test_verbose_tells_what_happens(submit: Call, grid: Any) -> None:
    grid.script = lambda job: [NeighbourUp("p-1"), Notice("p-1 is silent: 7 integers are leased again")]
    said = ["p-1 joined", "p-1 is silent: 7 integers are leased again"]
    assert submit("-d", "20", "-v", "--local", "2").stderr.splitlines()[:-1] == [
        "grid    this process, 2 threads",
        *said,
    ]
    assert len(submit("-d", "20").stderr.splitlines()) == 1


def test_tells_who_dies_returns_or_never_answers(submit: Call, grid: Any) -> None:
    grid.script = lambda job: [
        NeighbourUp("p-1"),
        NeighbourLost("p-1", "silent"),
        NeighbourUp("p-1"),
        EndpointSilent(Endpoint("ipc://b")),
    ]
    arguments = "-d", "20", "--peer", "ipc://a", "--peer", "ipc://b"
    assert submit(*arguments).stderr.splitlines()[:-1] == [
        "p-1 does not answer: others take over what it had not finished",
        "p-1 is back",
        "no peer answers at ipc://b: the job continues without it",
    ]
    assert submit(*arguments, "-q").stderr == ""


def test_submit_names_a_peer_that_is_excluded_for_earlier_cheating(
    submit: Call, grid: Any, tmp_path: Path
) -> None:
    with State(tmp_path) as state:
        state.save(
            [
                STRANGER.add_failure().to_standing(NodeId("p-1")),
                STRANGER.add_success().to_standing(NodeId("p-2")),
            ]
        )
    grid.script = lambda job: [NeighbourUp("p-1"), NeighbourUp("p-2")]
    said = submit("-d", "20", "--peer", "ipc://a").stderr.splitlines()[:-1]
    assert said == ["p-1 failed checks in earlier jobs and gets no work; see zlb grid bans"]


@pytest.mark.parametrize(
    ("arguments", "how"), [("-d 30 -r :2^20", "1 chance in 1025"), ("-d 0 -r :5 -n 6", "almost no chance")]
)
def test_warns_if_a_hit_is_unlikely(submit: Call, arguments: str, how: str) -> None:
    warning = (
        f"zlb submit: warning: a hit is unlikely, {how}: choose a wider --range or a lower --difficulty\n"
    )
    assert submit(*arguments.split()).stderr.startswith(warning)
    assert submit(*arguments.split(), "-q").stderr == ""
    assert "unlikely" not in submit("-d", "20", "-r", ":2^20").stderr


@pytest.mark.parametrize(
    ("arguments", "outcome", "summary"),
    [
        ("-r :100000", "exhausted", "not found: all of 0 to 99,999 was searched, in 0.41 s"),
        ("-r :5 -r 7:9", "exhausted", "not found: every range was searched, in 0.41 s"),
        (
            "-r :2^20 -n 9",
            "exhausted",
            "only 2 of 9 hits found: all of 0 to 1,048,575 was searched, in 0.41 s",
        ),
        ("-n 2", "found", "found 2 hits after 1.05 M tries in 0.41 s"),
        ("-r :2^21 --all", "complete", "complete: 2 hits among 1.05 M integers, in 0.41 s"),
        ("-r :2^21", "failed", "failed (why): 2 hits in 50.0 % of the range, in 0.41 s"),
    ],
)
def test_the_summary_tells_what_a_job_came_to(
    submit: Call, grid: Any, arguments: str, outcome: str, summary: str
) -> None:
    hits = 0 if summary.startswith("not") else 2
    detail = "why" if outcome == "failed" else ""
    grid.ending = lambda job: grid.ended(job, outcome, detail)._replace(hits=hits)
    said, _, command = submit("-d", "1", *arguments.split()).stderr.partition("to continue: ")
    assert said == f"{grid.job.id}: {summary} (2.56 M/s, 1 peer)\n"
    assert bool(command) == (outcome == "failed")


def test_plain_progress_every_few_seconds(submit: Call, grid: Any) -> None:
    def script(job: Any) -> list[Any]:
        moves = [grid.progress(job, n * SECOND // 10, n << 20, workers=2) for n in range(101)]
        return [grid.progress(job, 0, workers=0), *moves]

    grid.script = script
    first, second, _ = submit("-d", "32", "--progress", "plain").stderr.splitlines()
    assert first == (
        f"{grid.job.id}: 1.2 %, 52.4 M of 4.29 G, 0 hits, 10.5 M/s, 2 peers, about 6 min 45 s left"
    )
    assert "2.4 %" in second


@pytest.mark.parametrize(
    ("arguments", "left"),
    [
        ("-d 20 -r :2^30", "a hit every 2.00 s on average"),
        ("-d 20 -r :2^30 --all", "about 33 min 58 s left"),
        (f"--digest {HIT.split()[1]} -r :2^30", "at most 33 min 58 s left"),
    ],
)
def test_progress_promises_no_time_that_depends_on_chance(
    submit: Call, grid: Any, arguments: str, left: str
) -> None:
    grid.script = lambda job: [
        grid.progress(job, n * SECOND, n << 19)._replace(size=2**30) for n in range(11)
    ]
    said = submit(*arguments.split(), "--progress", "plain").stderr.splitlines()[1]
    assert said.endswith(f", 524 k/s, 1 peer, {left}")


def test_no_progress_without_a_terminal(submit: Call, grid: Any) -> None:
    grid.script = lambda job: [grid.progress(job, n * SECOND, n) for n in range(20)]
    assert len(submit("-d", "20").stderr.splitlines()) == 1


@pytest.mark.parametrize(
    ("arguments", "env", "colored"),
    [
        ((), {}, False),
        (("--color",), {}, True),
        (("--color",), {"NO_COLOR": "1"}, True),
        (("--no-color",), {}, False),
    ],
)
def test_color(submit: Call, arguments: tuple[str, ...], env: dict[str, str], colored: bool) -> None:
    result = submit("-d", "20", *arguments, env=env)
    assert ("\x1b[" in result.stderr) == colored
    assert "\x1b[" not in result.stdout


@pytest.mark.parametrize(
    ("digest", "match", "bits"),
    [
        ("00f0", "leading", 8),
        ("00f0", "trailing", 4),
        ("00f0", "bitcoin", 0),
        ("300c", "bitcoin", 4),
        ("0000", "leading", 16),
        ("0000", "trailing", 16),
    ],
)
def test_zero_bits(digest: str, match: str, bits: int) -> None:
    assert zero_bits(bytes.fromhex(digest), match) == bits


# -- block headers, whose hits are nonces and versions


@pytest.mark.parametrize(
    ("rolled", "n", "nonce", "version", "line"),
    [
        ((), 7, 7, "20000000", "7"),
        (("--roll-version", "4"), 7 * 4 + 1, 7, "20002000", "7"),
        (("--roll-version", "8"), (2**32 + 7) * 4 + 3, 7, "2000e000", "7"),
    ],
)
def test_hits_of_headers(
    submit: Call, grid: Any, rolled: tuple[str, ...], n: int, nonce: int, version: str, line: str
) -> None:
    header = "00000020" + "ab" * 64 + "cd" * 4 + "ffff001d" + "00" * 4
    grid.script = lambda job: [NeighbourUp("p-1"), HitFound(job, n, b"\1\2", "p-1")]
    shown = f"{nonce}\t0102\t{version}\n" if rolled else f"{nonce}\t0102\n"
    assert submit("--header", header, *rolled).stdout == shown
    (hit,) = (said for said in lines(submit("--header", header, *rolled, "--json")) if said["event"] == "hit")
    assert (hit["n"], hit["nonce"], hit["version"]) == (str(n), str(nonce), version)
    solved = bytes.fromhex(hit["header"])
    assert len(solved) == 80
    assert solved[:4] == bytes.fromhex(version)[::-1]
    assert solved[4:76].hex() == header[8:152]
    assert solved[76:] == nonce.to_bytes(4, "little")


def test_json_of_rolled_ranges_tells_nonces(submit: Call) -> None:
    arguments = ("--header", "00" * 80, "-d", "2", "--roll-version", "8", "-r", "10:20")
    accepted = lines(submit(*arguments, "--json"))[0]
    assert (accepted["range"], accepted["versions"], accepted["expected_hits"]) == (["10", "20"], 8, 20.0)
    (plan,) = lines(submit(*arguments, "--json", "--dry-run"))
    assert (plan["ranges"], plan["versions"], plan["size"]) == ([["10", "20"]], 8, "80")
    said = submit(*arguments, "--dry-run").stdout.splitlines()
    assert said[:2] == ["range   [10, 20)", "size    80 integers: 10 nonces in 8 versions"]


# -- a digest, which has no zero bits and is no matter of chance


def test_hits_in_letters_are_shown_as_they_were_hashed(submit: Call) -> None:
    arguments = ("-d", "3", "-e", "[a-z]:5")
    assert submit(*arguments).stdout == HIT.replace("\n", "\tbvcxg\n")
    assert '"n":"828028","text":"bvcxg"' in submit(*arguments, "--json").stdout


def test_json_of_a_digest(submit: Call) -> None:
    accepted, hit, _ = lines(submit("--digest", HIT.split()[1], "--json"))
    assert accepted["expected_hits"] is None
    assert (hit["n"], hit["bits"]) == ("828028", None)


def test_dry_run_for_a_digest(submit: Call, measured: Measured) -> None:
    measured("sha256", 2.0**20)
    arguments = ("--digest", HIT.split()[1], "--dry-run", "-r", ":2^20", "--local", "1")
    assert submit(*arguments).stdout.splitlines() == [
        "range   [0, 1048576)",
        "size    1048576 integers",
        "kernel  sha256, encoding dec",
        f"goal    digest {HIT.split()[1]}",
        "stop    at the first hit",
        "hits    one, if the range holds its integer",
        "checked none: every hit",
        "grid    this process, 1 thread of 1.05 M/s",
        "subjob  52428 integers at first, then up to 349525",
        "time    about 0.50 s, the whole range 1.00 s, at 1.05 M/s (measured here before)",
    ]
    (plan,) = lines(submit(*arguments, "--json"))
    for field in ("match", "tests_per_hit", "expected_hits", "chance", "chance_of_none"):
        assert plan[field] is None
    assert (plan["eta_s"], plan["whole_range_s"]) == (0.5, 1.0)


# -- what kernels have to say


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ((), ["zlb: compiling it", "zlb: cannot keep it"]),
        (("-q",), ["zlb: cannot keep it"]),
        (("--json",), ["zlb: cannot keep it"]),
    ],
)
def test_kernels_say_what_takes_long(
    submit: Call, grid: Any, arguments: tuple[str, ...], said: list[str]
) -> None:
    log = logging.getLogger("zlb.kernels.targets.compile_cache")

    def script(job: Any) -> list[Any]:
        log.debug("how it went")
        log.info("compiling %s", "it")
        log.warning("cannot keep it")
        return grid.found(job)

    grid.script = script
    assert [
        line for line in submit("-d", "20", *arguments).stderr.splitlines() if line.startswith("zlb: ")
    ] == said
    assert not logging.getLogger("zlb").handlers


# -- --dry-run


@pytest.mark.parametrize(
    ("more", "verify"),
    [
        ("--local 1", "none"),
        ("--local 1 --verify shares", "shares"),
        ("--local 1 --certificate {}/job.cert", "shares"),
        ("--peer tcp://127.0.0.1:7001", "shares"),
    ],
)
def test_only_a_local_search_for_a_digest_drops_samples(submit, grid, tmp_path, more, verify):
    submit("--digest", HIT.split()[1], *(word.format(tmp_path) for word in more.split()))
    assert grid.calls[0].options.verify == verify


def test_dry_run(submit: Call, grid: Any, measured: Measured) -> None:
    measured("sha256", 4e6)
    result = submit("-d", "20", "--dry-run", "--local", "4")
    assert not grid.calls
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.splitlines() == [
        "range   [0, 4294967296)",
        "size    4294967296 integers",
        "omitted all integers from 2**32 on; to go on, add a range such as --range 4Gi:1Ti",
        "kernel  sha256, encoding dec, match trailing",
        "goal    20 zero bits: 1.05 M tries for a hit on average",
        "stop    at the lowest hit",
        "hits    4096 ± 64 expected in the whole range",
        "chance  100 % for a hit, 0 % for none at all",
        "checked shares: every hit, and samples of all work",
        "grid    this process, 4 threads of 4 M/s",
        "subjob  200000 integers at first, then up to 40 M",
        "time    about 66 ms, the whole range 4 min 28 s, at 16 M/s (measured here before)",
    ]


def peer_seen(number: int, rtt_ns: int, per_s: float, left_ns: int = 0) -> PeerSeen:
    load = Load(left_ns, per_s, 0, 1)
    endpoint = Endpoint(f"tcp://127.0.0.1:{7000 + number}")
    return PeerSeen(endpoint, NodeId(f"p-{number}"), rtt_ns, True, 5, load)


def test_dry_run_tells_how_the_peers_are_and_the_capacity_of_the_seed(
    submit: Call, seen: list[PeerSeen]
) -> None:
    # The example that the formula comes with: 2.5 million hashes a second, 50 ms away, five peers.
    seen += [peer_seen(number, 50 * MS, 2.5e6) for number in range(1, 5)]
    seen.append(peer_seen(5, 50 * MS, 2.5e6, left_ns=3 * SECOND))
    at = [word for one in seen for word in ("--peer", one.endpoint)]
    said = submit("-d", "20", "--dry-run", *at).stdout.splitlines()
    assert said[10] == "peer    p-1 at tcp://127.0.0.1:7001, round trip 50 ms, 1 slot of 2.5 M/s, idle"
    assert said[14].endswith("1 slot of 2.5 M/s, busy for 3.00 s")
    assert said[15:] == [
        "subjob  500000 integers at first, then up to 25 M",
        "time    about 84 ms, the whole range 5 min 44 s, at 12.5 M/s (as the peers say)",
    ]
    said = submit("-d", "20", "--dry-run", "--scheme", "round-trip", *at).stdout
    assert "seed    125000 integers each (2.5 M/s x 50 ms x 1), in a tree of height 6" in said
    (plan,) = lines(submit("-d", "20", "--dry-run", "--json", "--scheme", "round-trip:2", *at))
    assert plan["subjob"] == {"first": "250000", "grown": "250000", "seed": "250000", "seed_height": 6}
    assert plan["seen"][4] == {
        "node": "p-5",
        "slots": 1,
        "hashrate": 2.5e6,
        "load_s": 3.0,
        "rtt_s": 0.05,
        "endpoint": "tcp://127.0.0.1:7005",
    }


def test_a_job_that_tells_more_tells_how_the_peers_are(submit: Call, seen: list[PeerSeen]) -> None:
    seen.append(peer_seen(1, 2 * MS, 1e6))
    said = submit(
        "-d", "20", "-v", "--scheme", "round-trip:2.5", "--peer", seen[0].endpoint
    ).stderr.splitlines()
    assert said[:4] == [
        "grid    peers tcp://127.0.0.1:7001",
        "peer    p-1 at tcp://127.0.0.1:7001, round trip 2 ms, 1 slot of 1 M/s, idle",
        "subjob  5000 integers each",
        "seed    5000 integers each (1 M/s x 2 ms x 2.5), with --scheme round-trip",
    ]


def test_dry_run_of_a_machine_that_never_ran(submit: Call, grid: Any) -> None:
    arguments = "-d", "20", "--dry-run", "-r", ":2^20", "--peer", "ipc://a", "--verify", "quorum:3"
    result = submit(*arguments)
    assert "checked quorum:3: every hit; 3 peers search each number" in result.stdout
    (plan,) = lines(submit(*arguments, "--json"))
    assert plan["verify"] == "quorum:3"
    assert "chance  63.2 % for a hit, 36.8 % for none at all" in result.stdout
    assert "grid    peers ipc://a" in result.stdout
    assert "time    unknown" in result.stdout


@pytest.mark.parametrize(
    ("arguments", "chance", "none"),
    [
        ("-d 20 -r :2^20", 0.632, 0.368),
        ("-d 1 -r :1", 0.5, 0.5),
        ("-d 0 -r :5 -n 5", 1.0, 0.0),
        ("-d 0 -r :5 -n 6", 0.0, 0.0),
        ("-d 20 -r :2^20 -n 2", 0.264, 0.368),
        ("-d 20 -n 4096", 0.502, 0.0),
        ("-d 10 -n 2^22", 0.5, 0.0),
        ("-d 20 -n 5000", 0.0, 0.0),
        ("-d 256 -r :1", 0.0, 1.0),
    ],
)
def test_chances(submit: Call, arguments: str, chance: float, none: float) -> None:
    (plan,) = lines(submit("--dry-run", "--json", *arguments.split()))
    assert plan["event"] == "plan"
    assert plan["chance"] == pytest.approx(chance, abs=1e-3)
    assert plan["chance_of_none"] == pytest.approx(none, abs=1e-3)


def test_json_plan(submit: Call, measured: Measured) -> None:
    measured("sha256", 2.0**20)
    (plan,) = lines(submit("-d", "20", "--dry-run", "--json", "--all", "--local", "2"))
    assert (plan["size"], plan["expected_hits"], plan["slots"]) == ("4294967296", 4096.0, 2)
    assert (plan["hashrate"], plan["eta_s"], plan["whole_range_s"]) == (2.0**21, 2048.0, 2048.0)


def test_results_of_a_named_task_are_values() -> None:
    packed = values.pack({"value": [1, b"\xff", float("nan")]})
    assert read_result(packed) == {"value": [1, "ff", "NaN"]}
    assert read_result(values.pack({"error": "ValueError: no"})) == {"error": "ValueError: no"}


def test_the_exception_of_a_named_task_is_told_from_a_string() -> None:
    request = Mock(job=Mock(kernel="task:f"), header=None, written=lambda n: None)
    screen = Mock()
    for n, key in enumerate(("value", "error")):
        TextResults(request, screen).hit(HitFound("j", n, values.pack({key: "no"}), "p"))
    screen.say.assert_called_once_with('call 1 raised "no"')
