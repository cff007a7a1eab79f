"""`zlb submit`: what its options mean for the job that is run, and what is refused as a usage error."""

import json
from collections.abc import Callable
from hashlib import sha1, sha256
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from zlb.core.config import CoordinatorConfig, Method, Scheme
from zlb.core.work import StopRule
from zlb.membership.grid_target import GridTarget
from zlb.wire import values

Call = Callable[..., Result]

BLOCK_0 = (
    "01000000" + "00" * 32 + "3ba3edfd7a7b12b27ac72c3e67768f617fc81bc3888a51323a9fb8aa4b1e5e4a" + "29ab5f49"
    "ffff001d" + "1dac2b7c"
)
GETWORK_0 = b"".join(bytes.fromhex(BLOCK_0)[at : at + 4][::-1] for at in range(0, 80, 4)).hex()
TARGET_1 = "00000000ffff" + "00" * 26
SHA256_OF_7 = sha256(b"7").hexdigest()
SHA1_OF_7 = sha1(b"7").hexdigest()


def params(grid: Any) -> dict[str, Any]:
    return values.unpack(grid.job.params)


def refused(result: Result) -> str:
    """The error line of a usage error."""
    assert result.exit_code == 2, result.output
    assert result.stdout == ""
    assert "Try 'zlb submit --help' for help." in result.stderr
    return result.stderr.split("Error: ", 1)[1].strip()


@pytest.mark.parametrize(
    "target",
    [
        "ff" * 28 + "00" * 4,  # of a pool: one share is 2^32 hashes
        "00" * 23 + "2f931d" + "00" * 6,  # of bitcoind, for nBits 1a1d932f
    ],
)
def test_a_target_as_getwork_has_it_is_recognised(submit: Call, grid: Any, target: str) -> None:
    meant = bytes.fromhex(target)[::-1].hex()
    assert f"as in getwork: --target {meant}" in submit("-mbitcoin", "--target", target).stderr
    assert "meets this target" not in submit("-mbitcoin", "--target", meant).stderr


def test_a_target_that_makes_no_sense_either_way_is_warned_of(submit: Call, grid: Any) -> None:
    assert (
        "warning: nearly every digest meets this target\n"
        in submit("-mbitcoin", "--target", "ff" * 32).stderr
    )
    assert "warning: no digest meets this target\n" in submit("-mbitcoin", "--target", "00" * 32).stderr


def test_a_plain_search(submit: Call, grid: Any, tmp_path: Path) -> None:
    assert submit("-d", "20").exit_code == 0
    (request,) = grid.calls
    job = request.job
    assert job.id.startswith("j-")
    assert len(job.id) == 8
    assert (job.kernel, params(grid)) == ("sha256", {"difficulty": 20})
    assert (job.spans, job.rule, job.hits_wanted) == (((0, 2**32),), StopRule.LOWEST, 1)
    assert (request.target, request.timeout_ns) == (GridTarget(tmp_path, 0, gpu_option="--hash-on all"), None)
    assert request.options.coordinator == CoordinatorConfig()
    assert grid.check(828028) == sha256(b"828028").digest()
    assert grid.check(828029) is None


@pytest.mark.parametrize(
    ("arguments", "rule"),
    [
        ("-d 24", StopRule.LOWEST),
        ("-d 25", StopRule.FIRST),
        ("-d 24 --first", StopRule.FIRST),
        ("--digest e7b0...", StopRule.LOWEST),
        ("--digest " + 64 * "0", StopRule.FIRST),
    ],
)
def test_short_searches_for_a_hash_find_the_lowest_hit(
    submit: Call, grid: Any, arguments: str, rule: StopRule
) -> None:
    assert submit(*arguments.split()).exit_code == 0
    assert grid.job.rule == rule


def test_ids_differ(submit: Call, grid: Any) -> None:
    for _ in range(2):
        submit("-d", "20")
    first, second = (call.job.id for call in grid.calls)
    assert first != second


@pytest.mark.parametrize(
    ("arguments", "rule", "wanted"),
    [
        ("--first", StopRule.FIRST, 1),
        ("--lowest", StopRule.LOWEST, 1),
        ("--count 7", StopRule.COUNT, 7),
        ("-n 1e3", StopRule.COUNT, 1000),
        ("--all", StopRule.ALL, 0),
    ],
)
def test_stop_rules(submit: Call, grid: Any, arguments: str, rule: StopRule, wanted: int) -> None:
    assert submit("-d", "20", *arguments.split()).exit_code == 0
    assert (grid.job.rule, grid.job.hits_wanted) == (rule, wanted)


@pytest.mark.parametrize(
    "arguments",
    ["--first --lowest", "--first --all", "--lowest -n 1", "-n 2 --all", "--all --lowest --first"],
)
def test_one_stop_rule_only(submit: Call, grid: Any, arguments: str) -> None:
    assert refused(submit("-d", "20", *arguments.split())).endswith("cannot be combined")
    assert not grid.calls


@pytest.mark.parametrize(
    ("arguments", "kernel", "expected"),
    [
        ("-d 0", "sha256", {"difficulty": 0}),
        ("-d 256", "sha256", {"difficulty": 256}),
        ("-d 9 -m leading", "sha256", {"difficulty": 9, "match": "leading"}),
        ("-d 9 -a sha256d -e u64be", "sha256d", {"difficulty": 9, "encoding": "u64be"}),
        ("-d 9 --prefix a€ --suffix hex:00ff", "sha256", {"prefix": "a€".encode(), "suffix": b"\0\xff"}),
        (
            f"--target {TARGET_1} -a sha256d",
            "sha256d",
            {"target": bytes.fromhex(TARGET_1), "match": "bitcoin"},
        ),
        (f"--target 0x{TARGET_1} -m leading", "sha256", {"match": "leading"}),
        ("--nbits 1d00ffff", "sha256", {"target": bytes.fromhex(TARGET_1), "match": "bitcoin"}),
        ("--nbits 0x1D00FFFF", "sha256", {"target": bytes.fromhex(TARGET_1)}),
        (f"--header {BLOCK_0}", "sha256d", {"target": bytes.fromhex(TARGET_1), "encoding": "u32le"}),
        (f"--header {BLOCK_0} -a sha256d -e u32le -m bitcoin", "sha256d", {"match": "bitcoin"}),
        (f"--header {BLOCK_0} -d 9", "sha256d", {"difficulty": 9, "encoding": "u32le", "match": "bitcoin"}),
        (f"--header {'00' * 80} -d 9", "sha256d", {"difficulty": 9, "prefix": bytes(76)}),
        ("-d 160 -a sha1", "sha1", {"difficulty": 160}),
        ("--digest e7b0...", "sha256", {"digest": "e7b0..."}),
        ("--at-least fff -a sha1", "sha1", {"at_least": b"\xff\xf0" + bytes(18)}),
        ("-d 9 -e [a-z]:4 --prefix text:0xdead", "sha256", {"encoding": "[a-z]:4", "prefix": b"0xdead"}),
        (
            f"--target {TARGET_1[:40]} -a sha1 -m bitcoin",
            "sha1",
            {"target": bytes.fromhex(TARGET_1[:40]), "match": "bitcoin"},
        ),
        (f"--digest {SHA256_OF_7}", "sha256", {"digest": sha256(b"7").digest()}),
        (f"--digest 0x{SHA1_OF_7} -a sha1 -e hex --prefix a", "sha1", {"encoding": "hex", "prefix": b"a"}),
        (f"--header {BLOCK_0} --digest {SHA256_OF_7}", "sha256d", {"encoding": "u32le"}),
        (f"--header {BLOCK_0} --roll-version 64Ki", "sha256d", {"versions": 65536, "match": "bitcoin"}),
        (f"--header {BLOCK_0} --roll-version 8 -d 9", "sha256d", {"versions": 8, "difficulty": 9}),
    ],
)
def test_puzzles(submit: Call, grid: Any, arguments: str, kernel: str, expected: dict[str, Any]) -> None:
    result = submit(*arguments.split())
    assert result.exit_code == 0, result.output
    assert grid.job.kernel == kernel
    assert params(grid).items() >= expected.items()
    assert len({"difficulty", "target", "digest", "at_least"} & params(grid).keys()) == 1
    assert "digest" not in params(grid) or "match" not in params(grid)


def test_a_header_is_solved_by_its_nonce(submit: Call, grid: Any) -> None:
    submit("--header", BLOCK_0)
    assert grid.job.spans == ((0, 2**32),)
    assert grid.check(2083236893) is not None
    assert grid.check(2083236892) is None


@pytest.mark.parametrize(
    ("rolled", "ranges", "expected"),
    [
        ("1", (), [(0, 2**32)]),
        ("2", (), [(0, 2**33)]),
        ("65536", (), [(0, 2**48)]),
        ("2", ("10:20",), [(20, 40)]),
        ("4", ("10:20", "30:+1"), [(40, 80), (120, 124)]),
        ("8", ("10:20",), [(40, 80), (4 * (2**32 + 10), 4 * (2**32 + 20))]),
        ("8", (":20", "2^32-1:2^32"), [(0, 80), (4 * 2**32 - 4, 4 * 2**32 + 80), (8 * 2**32 - 4, 8 * 2**32)]),
    ],
)
def test_ranges_of_rolled_headers_are_nonces(
    submit: Call, grid: Any, rolled: str, ranges: tuple[str, ...], expected: list[tuple[int, int]]
) -> None:
    options = [part for text in ranges for part in ("-r", text)]
    assert submit("--header", BLOCK_0, "--roll-version", rolled, *options).exit_code == 0
    assert list(grid.job.spans) == expected


def test_a_rolled_header_is_solved_by_version_and_nonce(submit: Call, grid: Any) -> None:
    submit("--header", BLOCK_0, "--roll-version", "4")
    assert grid.check(4 * 2083236893) is not None
    assert grid.check(4 * 2083236893 + 1) is None


def test_a_digest_belongs_to_one_integer(submit: Call, grid: Any) -> None:
    submit("--digest", SHA1_OF_7, "-a", "sha1")
    assert grid.check(7) == sha1(b"7").digest()
    assert grid.check(8) is None


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("", "the search has no goal: give --difficulty, --digest, --target, --at-least, --nbits, --best or"),
        ("-d 161 -a sha1", "difficulty must be an integer from 0 to 160"),
        (f"-d 9 --digest {SHA256_OF_7}", "--difficulty and --digest cannot be combined"),
        (
            f"--digest {SHA256_OF_7} -m leading",
            "--match and --digest cannot be combined",
        ),
        (f"--header {BLOCK_0} --digest {SHA256_OF_7} -m bitcoin", "--match and --digest cannot be combined"),
        ("--digest 00ff", "--digest: sha256 needs 64 hex digits, not 4"),
        (f"--digest {SHA1_OF_7}", "--digest: sha256 needs 64 hex digits, not 40: for SHA-1 add --algo sha1"),
        (
            f"--digest {SHA256_OF_7} -a sha1",
            "sha1 needs 40 hex digits, not 64: for SHA-256 add --algo sha256",
        ),
        (f"--digest {SHA256_OF_7[1:]}", "an odd number of hex digits (63)"),
        (f"--digest {SHA256_OF_7[:-1]}g", "'g' (digit 64) is not hexadecimal"),
        (
            f"--target {TARGET_1} -a sha1",
            "--target: sha1 needs 40 hex digits, not 64",
        ),
        ("--nbits 1d00ffff -a sha1", "--nbits needs a kernel with digests of 32 bytes, like sha256"),
        ("-d 9 --roll-version 4", "--roll-version needs --header"),
        (f"--header {BLOCK_0} --roll-version 3", "'3' is not a power of two from 1 to 65536"),
        (f"--header {BLOCK_0} --roll-version 0", "'0' is not a power of two from 1 to 65536"),
        (f"--header {BLOCK_0} --roll-version 2^17", "'2^17' is not a power of two from 1 to 65536"),
        (f"--header {BLOCK_0} --roll-version x", "unexpected character 'x'"),
        (f"--header {BLOCK_0} --roll-version 4 -r :2^33", "--range must end at 2**32 or below"),
        (
            f"--header {BLOCK_0} --roll-version 2^16 -r 0:1 -r 2:3 -r 4:5 -r 6:7 -r 8:9",
            "5 ranges of nonces in 65536 versions make 81920 ranges; the limit is 65536",
        ),
        ("-d 513", "'513' is not a number from 0 to 512"),
        ("-d 257", "difficulty must be an integer from 0 to 256"),
        ("-d -1", "'-1' is not a number from 0 to 512"),
        ("-d x", "'x' is not a number from 0 to 512"),
        (f"-d 9 --target {TARGET_1}", "--difficulty and --target cannot be combined"),
        (
            f"-d 9 --nbits 1d00ffff --target {TARGET_1}",
            "--difficulty, --target and --nbits cannot be combined",
        ),
        (f"--target {TARGET_1} -m trailing", 'target cannot be combined with match "trailing"'),
        (f"--target {TARGET_1[1:]}", "an odd number of hex digits (63)"),
        ("--target 00ff", "--target: sha256 needs 64 hex digits, not 4"),
        (f"--target {TARGET_1[:-1]}g", "'g' (digit 64) is not hexadecimal"),
        ("--nbits 1d00fff", "an odd number of hex digits (7)"),
        ("--nbits 1d00", "expected 8 hex digits (4 bytes), got 4"),
        ("--nbits 01800000", "--nbits: nBits 0x01800000 encodes"),
        (f"--header {BLOCK_0[:-2]}", "expected 160 hex digits (80 bytes), got 158"),
        (f"--header {'00' * 80}", "--header: nBits 0x00000000 encodes a target of zero"),
        (f"--header {BLOCK_0} --prefix x", "--prefix and --header cannot be combined"),
        (f"--header {BLOCK_0} --suffix x", "--suffix and --header cannot be combined"),
        (f"--header {BLOCK_0} -a sha256", "--header means --algo sha256d, not sha256"),
        (f"--header {BLOCK_0} -e dec", "--header means --encoding u32le, not dec"),
        (f"--header {BLOCK_0} -m trailing", "--header means --match bitcoin, not trailing"),
        (f"--header {BLOCK_0} -r :2^33", 'between 0 and 2**32 for encoding "u32le"'),
        ("-d 9 -e u32be -r 2^32:+1", 'between 0 and 2**32 for encoding "u32be"'),
        (
            "-d 9 -a crc32",
            "no kernel is named 'crc32'; installed kernels: blake2b, blake2b-128, ",
        ),
        (f"--header {GETWORK_0}", f"its words are reversed. If it is from getwork: --header {BLOCK_0}"),
        ("-d 9 -e base64", "encoding must be one of dec, hex, u32le"),
        ("-d 9 -m middle", "'middle' is not one of"),
        ("-d 9 --prefix 0x0", "hex:0 means bytes, text:0x0 these characters"),
        ("-d 9 --prefix hex:0", "an odd number of hex digits (1) (hex: starts hexadecimal)"),
        ("-d 9 --prefix hex:zz", "'z' (digit 1) is not hexadecimal"),
        ("--digest e7b", "to match a prefix, write e7b..."),
        ("--digest e7b0", "to match a prefix, write e7b0..."),
        ("--digest e7b0...ff...", "a digest must be hex digits"),
        ("--at-least ff -m trailing", "--match trailing and --at-least cannot be combined"),
        ("-d 9 -e dec:3 -r :1001", "between 0 and 1000"),
        ("-d 9 --prefix @/no/such/file", "file '/no/such/file': No such file or directory"),
        ("-d 9 --prefix @/dev/zero", "file '/dev/zero': longer than"),
        ("-d 9 -n 0", "must be at least 1, not 0"),
        ("-d 9 -n many", "unexpected character 'm'"),
        ("-d 9 --timeout 0", "the duration must be positive, not 0"),
        ("-d 9 --timeout 9999d", "must not exceed ten years"),
        ("-d 9 --timeout 5x", "'5x' is not a duration like 90, 90s, 250ms, 5m or 1h30m"),
        ("-d 9 --chunk 0", "a subjob must have at least one integer"),
        ("-d 9 --chunk 0ms", "the duration must be positive"),
        ("-d 9 --chunk 5q", "neither a duration (250ms, 2s) nor a number of integers (1e6, 4Mi)"),
        ("-d 9 --local 0", "'0' is not a number from 1 to 512"),
        ("-d 9 --local 513", "'513' is not a number from 1 to 512"),
        ("-d 9 --local --peer ipc://x", "--local and --peer cannot be combined"),
        ("-d 9 --peer localhost", "'localhost' is not a valid endpoint: use tcp://HOST:PORT or ipc://PATH"),
        ("-d 9 --peer tcp://localhost", "'tcp://localhost' is not tcp://HOST:PORT"),
        ("-d 9 --peer tcp://localhost:0", "port 0 of 'tcp://localhost:0' is not in 1..65535"),
        ("-d 9 --peer tcp://localhost:65536", "is not in 1..65535"),
        ("-d 9 --peer tcp://localhost:*", "a specific host and port are needed to connect"),
        ("-d 9 --peer udp://localhost:1", "is not a valid endpoint"),
        ("-d 9 --peer ipc://", "names no path"),
        ("-d 9 --progress loud", "'loud' is not one of"),
        ("-d 9 --such-an-option", "No such option"),
        ("-d 9 surplus", "unexpected extra argument"),
        ("xz {} ::: a b", "run COMMAND ::: ITEM"),
    ],
)
@pytest.mark.slow
def test_usage_errors(submit: Call, grid: Any, arguments: str, error: str) -> None:
    said = refused(submit(*arguments.split()))
    assert error in said
    assert not grid.calls


def test_affixes_that_cannot_travel(submit: Call, tmp_path: Path) -> None:
    (tmp_path / "big").write_bytes(bytes(64 * 1024 + 1))
    said = refused(submit("-d", "9", "--prefix", f"@{tmp_path}/big"))
    assert said == "prefix is 65537 bytes long; the limit is 65536"


def test_a_prefix_from_a_file_is_taken_as_it_is(submit: Call, grid: Any, tmp_path: Path) -> None:
    (tmp_path / "prefix").write_bytes(b"\xff\n")
    submit("-d", "9", "--prefix", f"@{tmp_path}/prefix")
    assert params(grid)["prefix"] == b"\xff\n"


def test_a_bad_range_is_pointed_at(submit: Call) -> None:
    said = refused(submit("-d", "9", "-r", "0:2x**3"))
    assert said.splitlines() == [
        "Invalid value for '-r' / '--range': 'x' is neither a digit here nor one of the suffixes "
        "k, M, G, T, Ki, Mi, Gi, Ti",
        "",
        "    0:2x**3",
        "       ^",
    ]


def test_ranges_are_sorted_and_merged(submit: Call, grid: Any) -> None:
    result = submit("-d", "9", "-r", "50:60", "-r", ":10", "-r", "5:20", "-r20:30")
    assert grid.job.spans == ((0, 30), (50, 60))
    assert "warning: ranges overlap" in result.stderr


def test_touching_ranges_are_no_overlap(submit: Call, grid: Any) -> None:
    result = submit("-d", "9", "-r", "10:20", "-r", ":10")
    assert grid.job.spans == ((0, 20),)
    assert "warning" not in result.stderr


@pytest.mark.parametrize(
    ("text", "duration_ns"),
    [
        ("90", 90 * 10**9),
        ("0.5", 5 * 10**8),
        ("90s", 90 * 10**9),
        ("250ms", 250 * 10**6),
        ("5m", 300 * 10**9),
        ("1h30m", 5400 * 10**9),
        ("1.5h", 5400 * 10**9),
        ("1d", 86_400 * 10**9),
    ],
)
def test_timeouts(submit: Call, grid: Any, text: str, duration_ns: int) -> None:
    submit("-d", "9", "--timeout", text)
    assert grid.calls[0].timeout_ns == duration_ns


@pytest.mark.parametrize(
    ("text", "time_ns", "count"),
    [
        ("250ms", 25 * 10**7, None),
        ("5m", 300 * 10**9, None),
        ("1e6", 10**10, 10**6),
        ("5M", 10**10, 5 * 10**6),
    ],
)
def test_chunks(submit: Call, grid: Any, text: str, time_ns: int, count: int | None) -> None:
    submit("-d", "9", "--chunk", text)
    assert (grid.calls[0].options.coordinator.chunk_ns, grid.calls[0].options.coordinator.chunk_count) == (
        time_ns,
        count,
    )


@pytest.mark.parametrize(
    ("text", "method", "copies"),
    [
        ("none", Method.NONE, 1),
        ("spot", Method.SPOT, 1),
        ("quorum:2", Method.QUORUM, 2),
        ("quorum:16", Method.QUORUM, 16),
    ],
)
def test_verification(submit: Call, grid: Any, text: str, method: Method, copies: int) -> None:
    assert submit("-d", "9", "--verify", text, "--peer", "ipc://a").exit_code == 0
    assert (grid.calls[0].options.coordinator.verify, grid.calls[0].options.coordinator.copies) == (
        method,
        copies,
    )


@pytest.mark.parametrize("text", ["quorum", "quorum:1", "quorum:17", "quorum:x", "shares:2", "much", ""])
def test_verification_that_is_none(submit: Call, grid: Any, text: str) -> None:
    result = submit("-d", "9", "--verify", text, "--peer", "ipc://a")
    assert result.exit_code == 2 and "--verify" in result.stderr and not grid.calls


def test_one_peer_is_no_quorum(submit: Call, grid: Any) -> None:
    result = submit("-d", "9", "--verify", "quorum:2")
    assert result.exit_code == 2 and "a local search has no second peer" in result.stderr and not grid.calls


def test_schemes(submit: Call, grid: Any) -> None:
    submit("-d", "9", "--scheme", "round-trip:2.5")
    assert (grid.calls[0].options.coordinator.scheme, grid.calls[0].options.coordinator.seed_factor) == (
        Scheme.ROUND_TRIP,
        2.5,
    )
    for text in ("seed:5", "seed:0.5", "factoring:2", "x"):
        assert submit("-d", "9", "--scheme", text).exit_code == 2


@pytest.mark.parametrize(
    ("variable", "value"), [("ZLB_DETACH", "1"), ("ZLB_PRIORITY", "7"), ("ZLB_DEADLINE", "1h")]
)
def test_what_the_environment_wants_of_peers_in_vain_is_told(
    submit: Call, grid: Any, variable: str, value: str
) -> None:
    result = submit("-d", "9", "-q", "--timeout", "1h", env={variable: value})
    name = variable.removeprefix("ZLB_").lower()
    said = f"zlb submit: warning: ignoring {variable}: --{name} needs --tracker\n"
    assert (result.exit_code, result.stderr) == (0, said)


def test_what_the_environment_wants_of_hashes_is_told_where_nothing_is_hashed(
    submit: Call, grid: Any
) -> None:
    result = submit("--algo", "spin", "-r", ":10", "-q", env={"ZLB_DIFFICULTY": "20", "ZLB_ENCODING": "hex"})
    assert result.exit_code == 0
    assert result.stderr.splitlines() == [
        f"zlb submit: warning: ignoring {name}: kernel spin does not hash"
        for name in ("ZLB_DIFFICULTY", "ZLB_ENCODING")
    ]


def test_what_the_environment_wants_as_usual_is_no_reason_for_a_warning(submit: Call, grid: Any) -> None:
    assert submit("-d", "9", "-q", env={"ZLB_DETACH": "0", "ZLB_SCHEME": "factoring"}).stderr == ""


@pytest.mark.parametrize("chunk", ["1e6", "250ms"])
def test_the_seeds_scheme_takes_no_size(submit: Call, grid: Any, chunk: str) -> None:
    said = refused(submit("-d", "9", "--scheme", "round-trip", "--chunk", chunk))
    assert (
        said == "--chunk and --scheme round-trip cannot be combined: that scheme sets the size"
        and not grid.calls
    )


@pytest.mark.parametrize("more", [[], ["--dry-run"]])
def test_a_certificate_that_cannot_be_written_is_found_out_before(
    submit: Call, grid: Any, tmp_path: Path, more: list[str]
) -> None:
    result = submit("-d", "9", "--certificate", str(tmp_path / "no" / "c.cert"), *more)
    assert result.exit_code == 2 and result.stdout == ""
    assert result.exit_code == 2 and "No such file" in result.stderr and not grid.calls


@pytest.mark.parametrize(
    ("arguments", "variable", "peers", "slots"),
    [
        ("", "", (), None),
        ("--peer ipc://a --peer ipc://b --peer ipc://a", "", ("ipc://a", "ipc://b"), None),
        ("", "tcp://h:1 tcp://[::1]:2,ipc://c, ", ("tcp://h:1", "tcp://[::1]:2", "ipc://c"), None),
        ("--peer ipc://a", "ipc://b", ("ipc://a",), None),
        ("--local", "ipc://b", (), None),
        ("--local 3", "", (), 3),
        ("--local --all", "", (), None),
    ],
)
def test_where_it_runs(
    submit: Call, grid: Any, arguments: str, variable: str, peers: tuple[str, ...], slots: int | None
) -> None:
    result = submit("-d", "9", *arguments.split(), env={"ZLB_PEERS": variable})
    assert result.exit_code == 0, result.output
    assert (grid.calls[0].target.peers, grid.calls[0].target.slots or None) == (peers, slots)


def test_a_bad_endpoint_in_the_environment_is_named(submit: Call) -> None:
    why = "Invalid value for ZLB_PEERS: 'non/sense' is not a valid endpoint"
    assert refused(submit("-d", "9", env={"ZLB_PEERS": "non/sense"})).startswith(why)
    assert refused(submit(env={"ZLB_DIFFICULTY": "x"})).startswith("Invalid value for ZLB_DIFFICULTY: ")
    assert refused(submit("-d", "9", "--peer", "x/y")).startswith("Invalid value for '--peer': ")


def test_every_option_has_a_variable(submit: Call, grid: Any) -> None:
    env = {"ZLB_DIFFICULTY": "9", "ZLB_RANGE": ":5", "ZLB_ALL": "1", "ZLB_JSON": "1"}
    result = submit(env=env)
    assert (grid.job.spans, grid.job.rule) == (((0, 5),), StopRule.ALL)
    assert json.loads(result.stdout.splitlines()[0])["event"] == "accepted"


def test_the_state_directory_can_be_named(submit: Call, grid: Any, tmp_path: Path) -> None:
    submit("-d", "9", "--state-dir", str(tmp_path / "other"))
    assert grid.calls[0].target.state_dir == tmp_path / "other"


def test_an_address_needs_no_transport(submit: Call, grid: Any) -> None:
    submit("-d", "9", "--peer", "localhost:7001", "--peer", "[::1]:7002")
    assert grid.calls[0].target.peers == ("tcp://localhost:7001", "tcp://[::1]:7002")


def test_a_range_with_a_dash_is_understood_though_not_taken(submit: Call) -> None:
    assert "did you mean 0:1000000?" in refused(submit("-d", "9", "-r", "0-1000000"))


def test_a_puzzle_as_it_is_written(submit: Call, grid: Any) -> None:
    assert submit("--like", 'sha256("a" + X) = "e7b0..."', "-r", ":9k", "--encoding", "hex").exit_code == 0
    params = {"prefix": b"a", "encoding": "hex", "digest": "e7b0..."}
    assert (grid.job.kernel, values.unpack(grid.job.params)) == ("sha256", params)


@pytest.mark.parametrize(
    ("option", "fault"),
    [
        ("--prefix b", "--like and --prefix cannot be combined: --like already sets it"),
        ("--algo md5", "--like and --algo cannot be combined: --like already sets it"),
        ("-d 20", "--difficulty and --digest cannot be combined"),
    ],
)
def test_a_puzzle_is_not_said_twice(submit: Call, grid: Any, option: str, fault: str) -> None:
    assert refused(submit("--like", 'sha256("a" + X) = "e7b0..."', *option.split())) == fault
    assert not grid.calls
