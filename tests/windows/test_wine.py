"""A Windows machine under Wine, alone and together with Linux."""

import json
import os
import shutil
import signal
import subprocess
import sys
from base64 import b64decode
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.grid_machines import GridMachines
from tests.support.processes import ENOUGH_S, Peer, Process, free_endpoints
from zlb.core.endpoints import shown, with_key
from zlb.drivers.curve import own_curve_key
from zlb.drivers.system.cores import count_cores

pytestmark = pytest.mark.nightly


def test_the_portable_tests_pass(windows, root: Path) -> None:
    (windows.home / "pytest.ini").write_text("[pytest]\nmarkers = slow\n")
    options = (
        "-q",
        "--noconftest",
        "-c",
        "pytest.ini",
        "--capture=sys",
        "--confcutdir",
        f"Z:{root}/tests/drivers/system",
    )
    answer = windows.python("-m", "pytest", *options, f"Z:{root}/tests/drivers/system")
    assert answer.code == 0, answer.out + answer.err


def test_compiled_kernels_agree_with_python(windows) -> None:
    """Wide divisions, and generated kernels for the C library's functions and for large stack frames."""
    program = (
        "from tests.kernels import wide_divisions; wide_divisions.check_all()\n"
        "from tests.modes.kernels import player, programs; player.review_at_once()\n"
        "for seed in range(25): print(player.play(programs.draw_kernel(seed)))"
    )
    answer = windows.python("-c", program)
    assert answer.code == 0, answer.err
    assert answer.out.count("'fault': ''") == 25, answer.out
    assert "internal error" not in answer.out and "runtime library" not in answer.out


def test_a_windows_peer_in_a_keyed_linux_grid_is_killed_mid_job(windows, spawn, tmp_path: Path) -> None:
    (endpoint,) = free_endpoints(1)
    owner = {"ZLB_STATE_DIR": str(tmp_path)}
    hub = spawn(
        Peer,
        "zlb.cli.main",
        "grid",
        "create",
        "--listen",
        endpoint.replace("127.0.0.1", "*"),
        "--advertise",
        endpoint,
        more=owner,
    )
    invitation = hub.wait_for(r"--join (\S+)")[1]  # with its single quotes, as cmd passes it on
    guest = windows.start(
        "peer", "--join", invitation, "--slots", "1", "--nice", "0", "--listen", "127.0.0.1:*"
    )
    guest.wait_for(r"^(\S+) listening on")[1]
    guest.wait_for("integers a second")
    size = 12_000 * count_cores()  # twelve seconds of sleep for the hub
    search = "--algo", "sleep", "--param", "seconds=0.001", "--param", "every=100", "-r", f"0:{size}", "--all"
    client = spawn(Process, "zlb.cli.main", "submit", *search, "--json", "--peer", endpoint, more=owner)
    guest.wait_for("working on")
    guest.end(signal.SIGKILL)
    assert client.wait_for_event("done")["status"] == "complete"
    hits = [event for event in map(json.loads, client.said) if event["event"] == "hit"]
    assert sorted(int(hit["n"]) for hit in hits) == list(range(0, size, 100))


def test_python_calls_in_both_directions(windows, peer, environment, tmp_path: Path) -> None:
    (windows.home / "mine.py").write_text("import sys\ndef where(data): return sys.platform, data[::-1]\n")
    script = """
import mine, sys, zlb
data = bytes(range(256)) * 1000
with zlb.Grid(sys.argv[1]) as grid:
    print(*{platform for platform, back in grid.map(mine.where, [data] * 4) if back == data[::-1]})
"""
    # A grid, because Windows cannot see whose account a Linux peer has.
    machines = GridMachines(SimpleNamespace(add_host=lambda: None), tmp_path)
    lab, desk = machines.add("lab"), machines.add("desk")
    shutil.copytree(desk.state_dir, windows.home / "state")
    in_lab = {"ZLB_STATE_DIR": str(lab.state_dir)}
    linux = peer("--nice", "0", "--functions-from", desk.fingerprint, more=in_lab)
    guest = windows.start(
        "peer", "--listen", "127.0.0.1:*", "--slots", "1", "--nice", "0", "--functions-from", lab.fingerprint
    )
    answer = windows.python(
        "-c", script, with_key(shown(linux.endpoint), own_curve_key(lab.state_dir).public)
    )
    assert answer.out.split() == ["linux"], answer.err

    address = shown(guest.wait_for(r"listening on (\S+),")[1])
    command = [sys.executable, "-c", script, with_key(address, own_curve_key(desk.state_dir).public)]
    env = environment | in_lab | {"PYTHONPATH": str(windows.home)}
    assert subprocess.check_output(command, env=env, text=True, timeout=2 * ENOUGH_S).split() == ["win32"]
    assert guest.end(signal.SIGINT) == 0


def test_a_tracker_keeps_its_jobs_through_a_kill(windows) -> None:
    endpoint, other = free_endpoints(2)
    own_curve_key(windows.home / "state")  # with the file mode of Linux
    command = "tracker", "--data", "data", "--listen", endpoint, "--bootstrap"
    tracker = windows.start(*command)
    tracker.wait_for("lead")
    job = windows.zlb("submit", "-d", "20", "--lowest", "--detach", "--tracker", endpoint).out.strip()
    assert "is used by another process" in windows.zlb(*command, "--listen", other).err
    tracker.end(signal.SIGKILL)
    tracker = windows.start(*command, "--adopt")  # Wine gives a file's latest change as its birth time
    tracker.wait_for("lead")
    windows.start_on_linux("peer", "--nice", "0", "--tracker", endpoint)
    assert windows.zlb("wait", job, "--tracker", endpoint).integers == [828028]
    assert tracker.end(signal.SIGINT) == 0


def test_the_demo_finds_its_number(windows) -> None:
    shortened = "from zlb.cli.commands import demo; demo.TOGETHER_S, demo.ALONE_S, demo.READING_S = 1, 3, 0"
    answer = windows.python("-c", f"{shortened}; from zlb.cli.start import main; main()", "demo")
    assert answer.code == 0 and "That is right" in answer.out, answer.out + answer.err
    assert not list(windows.home.parent.glob("users/**/zlb-state-*"))


def test_mining_grinds_a_header(windows) -> None:
    answer = windows.zlb("mine", "grind", (bytes(72) + (0x1F00FFFF).to_bytes(4, "little") + bytes(4)).hex())
    assert sha256(sha256(bytes.fromhex(answer.out)).digest()).digest().endswith(bytes(2)), answer.err


def test_the_kernel_compiles_to_webassembly(windows) -> None:
    script = """
from zlb.kernels import load_kernel
from zlb.kernels.hashes.searching.webassembly import WasmSearch
search = WasmSearch(load_kernel("sha256").puzzle({"difficulty": 20}))
print(search.prepare_slice(10**9, 2 * 10**9, 1, ()).program.json.decode())
"""
    answer = windows.python("-c", script)
    assert answer.code == 0, answer.err
    assert b64decode(json.loads(answer.out)["module"]).startswith(b"\0asm")


def test_a_key_that_others_can_read_is_refused(windows) -> None:
    """Wine keeps ACLs as Unix modes."""
    assert windows.zlb("keys", "show").code == 0
    key = windows.home / "state/key.pem"
    assert not key.stat().st_mode & 0o007
    key.chmod(0o644)
    refused = windows.zlb("keys", "show")
    assert refused.code == 2 and "its ACL admits S-1-1-0" in refused.err and "icacls" in refused.err


def test_foreign_names_stay_inside_the_target(windows, tmp_path: Path) -> None:
    unsafe = [
        "..\\outside",
        "C:drive",
        "\\rooted",
        "a:stream",
        "NUL",
        "com1.txt",
        "dot.",
        ".. ",
        "\udcff",
        "case",
    ]
    safe = {"CASE": b"upper", "größe": b"\r\n\x1a\n", "large": bytes(range(256)) * 9000}
    (tmp_path / "data").mkdir()
    for name, content in (dict.fromkeys(unsafe, b"unsafe") | safe).items():
        (tmp_path / "data" / name).write_bytes(content)
    server = windows.start_on_linux("files", "serve", str(tmp_path), "--writable", "--listen", "127.0.0.1:*")
    address = server.wait_for(r"zlb://[\d.:]+")[0]

    answer = windows.zlb("files", "get", f"{address}/data", "copy")
    assert answer.code != 0 and answer.err.count("not a valid file name") == len(unsafe) - 1, answer.err
    assert "collides" in answer.err
    assert set(os.listdir(windows.home)) <= {"copy", "state"}
    assert not (windows.home.parent / "rooted").exists()
    assert windows.zlb("files", "put", "copy", f"{address}/back").code == 0
    for copy in (windows.home / "copy", tmp_path / "back"):
        assert {path.name: path.read_bytes() for path in copy.iterdir()} == safe


def test_linux_follows_the_output_of_a_windows_command(windows) -> None:
    (endpoint,) = free_endpoints(1)
    own_curve_key(windows.home / "state")  # with the file mode of Linux
    publisher = windows.start(
        "feed", "publish", "nul", "--command", "echo %OS%", "--every", "1s", "--listen", endpoint
    )
    publisher.next()
    follower = windows.start_on_linux("feed", "follow", "nul", "--json", "--peer", endpoint)
    follower.wait_for('"value":"Windows_NT"')
    assert publisher.end(signal.SIGINT) == 0


@pytest.mark.parametrize("command", ["files serve .", "gateway", "peer --listen ipc://a"])
def test_what_is_not_ported_is_refused_in_one_line(windows, command: str) -> None:
    answer = windows.zlb(*command.split())
    (line,) = answer.err.splitlines()
    assert answer.code == 2 and "is not available on Windows" in line
