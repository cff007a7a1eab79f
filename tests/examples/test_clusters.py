"""The templates for Slurm and Kubernetes run the owner's functions. bench/slurm.py uses a real Slurm."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.skips import require_command
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the templates are for Linux"),
]
yaml = pytest.importorskip("yaml")
AS_PROCESS_ONE = ["unshare", "--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]


def read_manifest(root: Path) -> Any:
    return yaml.safe_load((root / "examples/kubernetes.yaml").read_text())


def test_the_kubernetes_manifest_fits_its_schema(root: Path) -> None:
    kubernetes_validate = pytest.importorskip("kubernetes_validate")
    kubernetes_validate.validate(read_manifest(root), kubernetes_validate.latest_version(), strict=True)


@pytest.fixture
def environment(environment: dict[str, str]) -> dict[str, str]:
    """The recipes call `zlb` by its name."""
    return environment | {"PATH": os.path.dirname(sys.executable) + os.pathsep + environment["PATH"]}


@pytest.fixture
def owner(environment: dict[str, str], tmp_path: Path) -> Iterator[dict[str, str]]:
    """The environment of a grid's owner. The directory `zlb-cluster` has joined that grid."""
    variables = environment | {"ZLB_STATE_DIR": str(tmp_path / "owner")}
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    where = "--listen", f"tcp://*:{port}", "--advertise", f"tcp://127.0.0.1:{port}"
    create = ["zlb", "grid", "create", "--own", "--slots", "1", *where]
    with subprocess.Popen(create, env=variables, stdout=subprocess.PIPE, text=True) as peer:
        try:
            (invitation,) = re.findall("zlb1:[^']*", peer.stdout.readline())
            assert any("listening" in line for line in peer.stdout)
            join = ["zlb", "grid", "join", "--state-dir", tmp_path / "zlb-cluster", invitation]
            subprocess.run(join, env=environment, check=True)
            yield variables
        finally:
            peer.terminate()


def test_a_pod_and_a_node_share_one_membership_and_run_commands(
    root: Path, environment: dict[str, str], owner: dict[str, str], tmp_path: Path
) -> None:
    require_command(*AS_PROCESS_ONE, "true")
    (tmp_path / "secret").mkdir()
    for name in ("grid.json", "curve.key", "key.pem"):
        shutil.copyfile(tmp_path / "zlb-cluster" / name, tmp_path / "secret" / name)
    (tmp_path / "srun").write_text('#!/bin/sh\nwhile [ "${1#-}" != "$1" ]; do shift; done\nexec "$@"\n')
    (tmp_path / "srun").chmod(0o755)
    (container,) = read_manifest(root)["spec"]["template"]["spec"]["containers"]
    in_pod = {
        "MEMBER": f"{tmp_path}/secret",
        "ZLB_STATE_DIR": f"{tmp_path}/pod",
        "SLOTS": "1",
        "PLACE": "pod",
    }
    on_node = {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "SLURM_JOB_ID": "7", "PLACE": "node"}
    on_node["PATH"] = f"{tmp_path}:{environment['PATH']}"
    pod = subprocess.Popen([*AS_PROCESS_ONE, *container["command"]], env=environment | in_pod)
    node = subprocess.Popen(
        [root / "examples/slurm.sh", "--slots", "1"], env=environment | on_node, process_group=0
    )
    try:
        places = set()

        def have_both_run() -> bool:
            command = [
                "zlb",
                "run",
                "(sleep 0.1 >&- 2>&- &); sleep 0.5; printenv PLACE; : {}",
                ":::",
                *"123456",
            ]
            places.update(subprocess.check_output(command, env=owner, text=True, cwd=tmp_path).split())
            return places == {"pod", "node"}

        wait_until(have_both_run)
        (init,) = psutil.Process(pod.pid).children()
        wait_until(lambda: len(init.children()) == 1)  # no zombies
        init.terminate()
        node.send_signal(signal.SIGUSR1)
        assert (pod.wait(60), node.wait(60)) == (0, 0)
        assert not list(tmp_path.glob("zlb-7*"))
    finally:
        pod.kill()
        if node.poll() is None:
            os.killpg(node.pid, signal.SIGKILL)


def test_slurm_nodes_that_share_a_temporary_directory_each_start_a_peer(root: Path, tmp_path: Path) -> None:
    programs = {
        "srun": 'echo $1 $2; shift 2; for node in a b; do SLURMD_NODENAME=$node "$@"; done',
        "zlb-peer": 'module "$ZLB_STATE_DIR"',
    }
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/bash\n{text}\n")
        (tmp_path / name).chmod(0o755)
    for name in ("grid.json", "curve.key", "key.pem"):
        (tmp_path / name).touch()
    variables = {
        "ZLB_MEMBER": tmp_path,
        "BASH_FUNC_module%%": '() { basename "$1"; }',  # a site's functions must reach the peers
        "TMPDIR": tmp_path,
        "SLURM_JOB_ID": "7",
        "PATH": f"{tmp_path}:{os.defpath}",
    }
    output = subprocess.check_output([root / "examples/slurm.sh"], env=variables, text=True)
    assert output.split() == ["--wait=0", "--kill-on-bad-exit=0", "zlb-7-a", "zlb-7-b"]


def test_the_slurm_template_says_how_to_join(root: Path, tmp_path: Path) -> None:
    done = subprocess.run(
        [root / "examples/slurm.sh"],
        env={"HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2 and "zlb grid join --state-dir" in done.stderr
