"""The scripts of examples/, as a user would run them."""

import hashlib
import math
import subprocess
import sys
from pathlib import Path

import pytest

from zlb.cli.commands.peer import peer as peer_command
from zlb.core.limits import SECOND

pytestmark = pytest.mark.slow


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


@pytest.mark.parametrize(
    ("name", "integers"),
    [
        ("two_peers.sh", [828028]),
        ("block_header.sh", [2083236893]),
        ("own_kernel.py", [626331, 704623, 837799, 939497]),
        ("read_json.py", [n for n in range(200_000) if ends_in_14_zero_bits(n)][:3]),
    ],
)
def test_example(root: Path, environment: dict[str, str], name: str, integers: list[int]) -> None:
    assert [int(line.split("\t")[0]) for line in run(root, environment, name)] == integers


def test_hashcash(root: Path, environment: dict[str, str]) -> None:
    resource = "somebody@example.org"
    (stamp,) = run(root, environment, "hashcash.sh", resource)
    assert hashlib.sha1(stamp.encode()).hexdigest().startswith("00000")
    version, bits, day, minted_for, extension, random, counter = stamp.split(":")
    assert (version, bits, len(day), minted_for, extension) == ("1", "20", 6, resource, "")
    assert len(random) == 16 and counter.isdecimal()


def test_peers_share_tasks_though_one_is_killed_and_one_stopped(
    root: Path, environment: dict[str, str]
) -> None:
    *_, last = run(root, environment, "decentralised_balancer.py", "--peers", "4", "--tasks", "80")
    assert last.startswith("80 tasks done by ") and last.endswith(" 0 lost") and " 1 peers" not in last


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


def test_peers_of_a_slurm_job_have_a_state_directory_each_that_goes_with_them(
    root: Path, environment: dict[str, str], tmp_path: Path
) -> None:
    """Slurm itself was tried by hand: `srun` only runs its command on each node."""
    for name, script in {
        "srun": '"$@" && "$@"',
        "zlb-peer": 'test -d "$ZLB_STATE_DIR" && echo "$ZLB_STATE_DIR" "$@"',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    with_slurm = environment | {"PATH": f"{tmp_path}:{environment['PATH']}"}
    first, second = (line.split(" ", 1) for line in run(root, with_slurm, "slurm.sh", "zlb1:abc"))
    assert first[1] == second[1] == "--join zlb1:abc --exit-when-idle 60s"
    assert first[0] != second[0] and not Path(first[0]).exists()
    without = subprocess.run([root / "examples/slurm.sh"], capture_output=True, text=True, check=False)
    assert without.returncode == 2 and "sbatch slurm.sh INVITATION" in without.stderr


def test_the_kubernetes_manifest_fits_its_schema(root: Path) -> None:
    kubernetes_validate = pytest.importorskip("kubernetes_validate")
    import yaml

    manifest = yaml.safe_load((root / "examples/kubernetes.yaml").read_text())
    kubernetes_validate.validate(manifest, kubernetes_validate.latest_version(), strict=True)
    (container,) = manifest["spec"]["template"]["spec"]["containers"]
    command, *arguments = container["command"]
    assert command == "zlb-peer"
    filled = [argument.replace("$(SLOTS)", "2") for argument in arguments]
    with peer_command.make_context("zlb-peer", filled) as context:
        assert (context.params["slots"], context.params["exit_when_idle"]) == (2, 60 * SECOND)


def test_every_example_is_tested(root: Path) -> None:
    # ten above, hashcash.sh, the packages in test_example_*.py, the unit in tests/cli/test_service.py
    assert len(list((root / "examples").iterdir())) == 14
