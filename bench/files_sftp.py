"""`zlb files get` and `put` with keys, against OpenSSH's `sftp` with its default cipher, on loopback.

Each command copies one large file, or a directory of 1 kB files, to a new name. Times include the start of the process
and its handshake. Where zlb waits for stable storage, so does sftp (`-f`): that is all but the download of small files.
`TMPDIR` selects the file system. sshd runs as this user, with keys that exist only for this run.
"""

import os
import shlex
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from files import serve
from support import common

from zlb.core.ids import Endpoint
from zlb.files.address import show_address
from zlb.membership.grid_owner import create_grid

SSHD_CONFIG = """
ListenAddress 127.0.0.1:{port}
HostKey {key}
AuthorizedKeysFile {key}.pub
AuthenticationMethods publickey
StrictModes no
PidFile none
Subsystem sftp internal-sftp
"""


@contextmanager
def serve_sftp(home: Path) -> Iterator[list[str]]:
    """Run sshd, and yield a command that performs the sftp commands on its stdin."""
    sshd = shutil.which("sshd") or shutil.which("sshd", path="/usr/sbin")
    if sshd is None:
        raise click.ClickException("sshd is not installed")
    if os.geteuid() == 0:
        os.makedirs("/run/sshd", exist_ok=True)  # its directory for privilege separation
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    key, config, known = home / "key", home / "sshd_config", home / "known_hosts"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    config.write_text(SSHD_CONFIG.format(port=port, key=key))
    known.write_text(f"[127.0.0.1]:{port} {key.with_suffix('.pub').read_text()}")
    with subprocess.Popen([sshd, "-D", "-f", config, "-E", home / "sshd.log"]) as server:
        try:
            options = [f"-oUserKnownHostsFile={known}", "-oIdentityAgent=none", "-oConnectionAttempts=30"]
            yield ["sftp", "-Fnone", "-b-", f"-P{port}", f"-i{key}", *options, "127.0.0.1"]
        finally:
            server.terminate()


def count_bytes(path: Path) -> int:
    if path.is_dir():
        return sum(map(count_bytes, path.iterdir()))
    return path.stat().st_size


def time_copy(command: list[str], script: str, source: Path, target: Path) -> float:
    """Return the seconds that a command takes to copy `source`, and remove the copy."""
    os.sync()
    began = time.perf_counter()
    subprocess.run(command, input=script, text=True, stdout=subprocess.DEVNULL, check=True)
    seconds = time.perf_counter() - began
    assert count_bytes(target) == count_bytes(source)
    if target.is_dir():
        shutil.rmtree(target)
    else:
        target.unlink()
    return seconds


def time_both(verb: str, source: Path, address: str, sftp: list[str]) -> tuple[float, float]:
    """Return the seconds of zlb and of sftp for one `get` or `put`."""
    target = source.with_name("copy")
    paths = [address + source.name, str(target)] if verb == "get" else [str(source), address + target.name]
    flags = "-R" if verb == "get" and source.is_dir() else "-Rf"
    zlb_s = time_copy([sys.executable, "-m", "zlb", "files", verb, "-q", *paths], "", source, target)
    sftp_s = time_copy(sftp, shlex.join([verb, flags, str(source), str(target)]), source, target)
    return zlb_s, sftp_s


@click.command(help=__doc__)
@common.options(
    rounds=3, seconds=4.0, of="Scales the data: each second stands for 250 MB, and 1,250 small files."
)
def main(rounds: int, seconds: float, save: bool) -> None:
    megabytes, count = max(1, round(250 * seconds)), max(1, round(1250 * seconds))
    measured: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory() as name:
        home, root = Path(name), Path(name, "root")
        os.environ.update(ZLB_STATE_DIR=name, XDG_CACHE_HOME=name)
        create_grid(home, Endpoint("tcp://127.0.0.1:*"), None, "bench", is_open=False)
        (root / "small").mkdir(parents=True)
        with (root / "large").open("wb") as large:
            large.writelines([os.urandom(10**6)] * megabytes)
        for number in range(count):
            (root / f"small/{number}").write_bytes(os.urandom(1000))
        sources = {f"{megabytes:,} MB": root / "large", f"{count:,} files": root / "small"}
        with serve(root, None) as (client, *_), serve_sftp(home) as sftp:
            for _ in range(rounds):
                for title, source in sources.items():
                    for verb in ("get", "put"):
                        times = time_both(verb, source, show_address(client.endpoint), sftp)
                        measured.setdefault(f"{verb} {title}", []).append(times)
    rows = []
    for title, pairs in measured.items():
        zlb_s, sftp_s = map(statistics.median, zip(*pairs, strict=True))
        rows.append((title, f"{zlb_s:.2f}", f"{sftp_s:.2f}", f"{sftp_s / zlb_s:.2f}"))
    common.print_table(("", "zlb, s", "sftp, s", "times as fast"), rows)
    if save:
        common.record("files_sftp", {"megabytes": megabytes, "files": count}, measured)


if __name__ == "__main__":
    main()
