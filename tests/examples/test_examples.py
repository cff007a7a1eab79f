"""The scripts of examples/, as a user would run them."""

import hashlib
import math
import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support import bitcoind
from tests.support.skips import needs_file_modes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def environment(environment: dict[str, str], tmp_path: Path) -> Iterator[dict[str, str]]:
    """An environment in which an example must leave no file and no process."""
    home = tmp_path / "home"
    home.mkdir()
    yield environment | dict.fromkeys(("HOME", "TMPDIR", "XDG_STATE_HOME", "ZLB_STATE_DIR"), str(home))
    assert not [path for path in home.rglob("*") if not path.is_dir()]
    wait_until(lambda: not list_processes(home))


def list_processes(home: Path) -> list[psutil.Process]:
    processes = psutil.process_iter(["environ"], ad_value={})
    return [process for process in processes if process.info["environ"].get("HOME") == str(home)]


def ends_in_14_zero_bits(n: int) -> bool:
    return int.from_bytes(hashlib.sha256(b"%d" % n).digest()[-2:], "big") & 0x3FFF == 0


def run(root: Path, environment: dict[str, str], name: str, *arguments: str) -> list[str]:
    """The lines an example prints."""
    script = root / "examples" / name
    command = [sys.executable, script] if script.suffix == ".py" else [script]
    said = subprocess.run(
        [*command, *arguments], capture_output=True, text=True, env=environment, timeout=120, check=True
    )
    return said.stdout.splitlines()


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("name", "integers"),
    [
        ("block_header.sh", [2083236893]),
        ("own_kernel.py", [626331, 704623, 837799, 939497]),
        ("read_json.py", [n for n in range(200_000) if ends_in_14_zero_bits(n)][:3]),
    ],
)
@needs_file_modes
def test_example(root: Path, environment: dict[str, str], name: str, integers: list[int]) -> None:
    assert [int(line.split("\t")[0]) for line in run(root, environment, name)] == integers


def test_java_seed_finds_the_published_seed(root: Path, environment: dict[str, str], tmp_path: Path) -> None:
    environment = environment | {"ZLB_STATE_DIR": str(tmp_path / "state")}  # it is a kernel, not a demo
    search = "submit", "--algo", root / "examples/java_seed.py", "--range", "400M:450M", "--all", "--local"
    said = subprocess.check_output(
        [sys.executable, "-m", "zlb", *search], env=environment, text=True, timeout=120
    )
    assert said.split("\t")[0::2] == ["441287210"]


def test_a_sentence_names_its_own_hash(root: Path, environment: dict[str, str], tmp_path: Path) -> None:
    environment = environment | {"ZLB_STATE_DIR": str(tmp_path / "state")}
    example = root / "examples/self_naming_hash.py"
    search = "submit", "--algo", example, "--range", ":1M", "--param", "digits=3", "--local"
    hit = subprocess.check_output(
        [sys.executable, "-m", "zlb", *search], env=environment, text=True, timeout=120
    )
    sentence = subprocess.check_output([sys.executable, example, hit.split()[0], "3"], text=True).strip()
    assert hashlib.sha256(sentence.encode()).hexdigest()[:3] == sentence[-4:-1]


@pytest.mark.parametrize(
    ("name", "end"), [("lowest_hash.py", "dcc74\n"), ("collatz_records.py", "52527 77031\n")]
)
def test_a_ranked_search_agrees_with_its_plain_loop(root, environment, tmp_path, name, end):
    environment = environment | {"ZLB_STATE_DIR": str(tmp_path / "state")}
    command = sys.executable, root / "examples" / name
    assert subprocess.check_output(command, env=environment, text=True, timeout=120).endswith(end)


def test_the_create2_kernel_has_the_best_salt_of_its_plain_loop(
    root: Path, environment: dict[str, str], tmp_path: Path
) -> None:
    pytest.importorskip("Cryptodome")
    environment = environment | {"ZLB_STATE_DIR": str(tmp_path / "state")}
    example = root / "examples/create2_zeros.py"
    search = "submit", "--algo", example, "--range", ":500", "--best", "--local"
    said = subprocess.check_output(
        [sys.executable, "-m", "zlb", *search], env=environment, text=True, timeout=120
    )
    counts = {int(line.split()[0]): int(line.split()[1], 16) for line in said.splitlines()}
    salt, count, address = subprocess.check_output([sys.executable, example, "500"], text=True).split()
    assert counts[int(salt)] == max(counts.values()) == int(count) == bytes.fromhex(address[2:]).count(0)


def read_stderr(environment: dict[str, str], *command: Path, code: int) -> str:
    """What a command, which must exit with `code`, writes to stderr."""
    said = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=120, check=False)
    assert said.returncode == code, said.stderr
    return said.stderr


@needs_file_modes
def test_two_peers_narrates_and_asks_for_nothing(root: Path, environment: dict[str, str]) -> None:
    said = read_stderr(environment, root / "examples/two_peers.sh", code=0)
    assert "Peer B listens on tcp://" in said and "submit from" not in said


@needs_file_modes
def test_two_peers_shows_why_a_peer_did_not_start(
    root: Path, environment: dict[str, str], tmp_path: Path
) -> None:
    examples = shutil.copytree(root / "examples", tmp_path / "examples")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/zlb").symlink_to(root / "bin/zlb")
    said = read_stderr(environment, examples / "two_peers.sh", code=1)
    assert "Peer A did not start" in said and "bin/zlb-peer" in said


@needs_file_modes
def test_two_gateways_reports_that_pip_failed(root: Path, tmp_path: Path) -> None:
    venv.create(tmp_path / ".venv", symlinks=True, with_pip=False)
    examples = shutil.copytree(root / "examples", tmp_path / "examples")
    said = read_stderr(
        {"PYTHONPATH": str(root)}, tmp_path / ".venv/bin/python", examples / "two_gateways.py", code=1
    )
    assert "could not install aiohttp" in said and "Traceback" not in said


@pytest.mark.nightly
@needs_file_modes
def test_hashcash(root: Path, environment: dict[str, str]) -> None:
    resource = "somebody@example.org"
    (stamp,) = run(root, environment, "hashcash.sh", resource)
    assert hashlib.sha1(stamp.encode()).hexdigest().startswith("00000")
    version, bits, day, minted_for, extension, random, counter = stamp.split(":")
    assert (version, bits, len(day), minted_for, extension) == ("1", "20", 6, resource, "")
    assert len(random) == 16 and counter.isdecimal()


@pytest.mark.nightly
def test_experts_answer_all_requests_and_are_loaded_once(root: Path, environment: dict[str, str]) -> None:
    """Its peers serve expert_model.py."""
    *_, joined, last = run(root, environment, "experts.py", "--requests", "150")
    assert " e: " in joined and " d: " not in joined
    assert last.startswith("150 of 150 answers are correct") and last.endswith("5 replicas, 5 loads")


def test_peers_share_tasks_though_one_is_killed_and_one_stopped(
    root: Path, environment: dict[str, str]
) -> None:
    *_, last = run(root, environment, "decentralised_balancer.py", "--peers", "4", "--tasks", "80")
    assert last.startswith("80 tasks done by ") and last.endswith(" 0 lost") and " 1 peers" not in last


@pytest.mark.nightly
def test_a_shared_bound_prunes_more_and_finds_the_same_tour(root, environment):
    lines = run(root, environment, "branch_and_bound.py")
    alone, sharing = ([int(word) for word in line.split() if word.isdigit()] for line in lines)
    assert sharing[0] == alone[0]
    assert sharing[1] < alone[1]


def test_feed_reaches_three_levels_and_outlives_a_follower(root: Path, environment: dict[str, str]) -> None:
    steps = [line.strip() for line in run(root, environment, "feed_tree.py") if line.startswith(" ")]
    assert steps[:3] == ["A joins on level 1", "B joins on level 2", "C joins on level 3"]
    assert steps[3:6] == ["A receives 21.5", "B receives 21.5", "C receives 21.5"]
    assert steps[6:] == ["B receives 21.6", "C receives 21.6"]


@pytest.mark.end_to_end("README: five systems")
def test_open_file_outlives_both_servers(root: Path, environment: dict[str, str]) -> None:
    results = [line.split(" = ")[1] for line in run(root, environment, "file_servers.py") if " = " in line]
    assert results == ["0", "7", "5", "0", "b'hello, world'"]


def test_gateway_avoids_the_backends_of_another_and_outlives_it(
    root: Path, environment: dict[str, str]
) -> None:
    lines = run(root, environment, "two_gateways.py")
    busy, before, after = (line.split(": ")[1].split() for line in lines if line.startswith("  B "))
    (idle,) = {"1", "2", "3"} - set(busy)
    assert before == [idle] * 20
    assert len(after) == 20
    assert set(after) & set(busy)


@pytest.mark.skipif(bitcoind.PROGRAM is None, reason=bitcoind.MISSING)
def test_two_peers_split_the_reward_of_a_block(root: Path, environment: dict[str, str]) -> None:
    lines = run(root, environment | {"PATH": f"{bitcoind.CACHE}:{os.environ['PATH']}"}, "mine_regtest.py")
    last_block = "\n".join(lines).rpartition("It pays:\n")[2]
    paid = {name: float(amount) for name, amount, *_ in map(str.split, last_block.splitlines())}
    assert paid["Ada"] > 0 and paid["Ben"] > 0
    assert sum(paid.values()) == pytest.approx(50)


def test_mining_says_how_to_get_bitcoind(root: Path, environment: dict[str, str]) -> None:
    command = Path(sys.executable), root / "examples/mine_regtest.py"
    assert "bitcoincore.org" in read_stderr(environment | {"PATH": "/missing"}, *command, code=1)


def test_python_programs(root: Path, environment: dict[str, str]) -> None:
    estimates = run(root, environment, "estimate_pi.py")
    assert len(estimates) == 20 and abs(float(estimates[-1]) - math.pi) < 0.01
    assert run(root, environment, "await_calls.py") == ["1000000 True"]


def test_words_of_a_list(root: Path, environment: dict[str, str], tmp_path: Path) -> None:
    words = tmp_path / "words.txt"
    words.write_text("".join(f"word{number}\n" for number in range(5_000)))
    for word in ("word0", "word4999"):
        wanted = hashlib.sha256(word.encode()).hexdigest()
        assert run(root, environment, "search_words.py", str(words), wanted) == [word]


def test_every_example_that_starts_processes_has_a_temporary_state(root: Path) -> None:
    scripts = {path.name: path.read_text() for path in root.glob("examples/*.*") if path.is_file()}
    starting = [name for name, text in scripts.items() if "subprocess" in text or "$bin/zlb" in text]
    assert starting and not [name for name in starting if "temporary_state" not in scripts[name]]


def test_every_example_is_listed_and_named_by_a_test(root: Path, project_files: list[Path]) -> None:
    names = {path.parts[1] for path in project_files if path.parts[0] == "examples"} - {"README.md"}
    listing = (root / "examples/README.md").read_text()
    tests = "".join(path.read_text() for path in root.glob("tests/**/test_*.py"))
    assert not [name for name in names if f"]({name})" not in listing]
    assert not [name for name in names if name not in tests]
