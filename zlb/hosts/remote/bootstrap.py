"""Installs zlb on a host, or deletes it. It is sent as source, and needs only the standard library of Python 3.6.

    ~/.local/share/zlb-hosts/
        .shared/          uv's cache, and a Python that it has downloaded; deleted with the last host
        HOST-GRID/        several hosts may share this home directory
            current       a link to the environment in use
            env-XXXX/
            state/ ...    see agent.py

A new environment is built beside the one in use, and `current` moves only after its peer has answered. So no file
changes under a running peer, and after a failure the former one can start again.

stdin and stdout carry the messages of `zlb.hosts.dialogue`. The agent inherits them, which is safe because the owner
sends nothing before it is asked.
"""

import base64
import csv
import json
import os
import platform
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import zlib
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

MARK = "zlb-host: "
"""Precedes each message of a host, because the start-up files of its shell may print anything."""
AGENT = "-I", "-m", "zlb.hosts.remote.agent"
SHARED = ".shared"
NOT_POSIX = "zlb grid add needs Linux or macOS there: use zlb grid invite --own"
UV_VENV = "venv", "--no-project", "--allow-existing"


class SetupFailed(Exception):
    """A step has failed. The text is for the user."""


def send(kind: str, **fields: object) -> None:
    sys.stdout.write(MARK + json.dumps(dict(fields, type=kind)) + "\n")
    sys.stdout.flush()


def receive() -> Any:
    line = sys.stdin.buffer.readline()
    if not line.endswith(b"\n"):
        raise SetupFailed("the connection was closed")
    return json.loads(line.decode())


def fetch(name: str, path: Path) -> None:
    send("FileWanted", name=name)
    path.write_bytes(zlib.decompress(base64.b64decode(receive())))


def describe_platform() -> str:
    return f"{platform.system()} {platform.machine()}"


def try_command(*words: object, **variables: str) -> str:
    """Run a command with these defaults for environment variables. Return its error; empty if it has succeeded."""
    try:
        done = subprocess.run(
            [str(word) for word in words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=dict(variables, **os.environ),
            cwd="/",  # uv reads the configuration of a project in its working directory
            check=False,
        )
    except OSError as error:
        return str(error)
    if done.returncode == 0:
        return ""
    return " ".join(done.stdout.decode(errors="replace").split())[-600:] or f"exit code {done.returncode}"


def is_intact(environment: Path) -> bool:
    """Return whether all installed files are there, with their recorded sizes."""
    records = list(environment.glob("lib/*/site-packages/*.dist-info/RECORD"))
    try:
        for record in records:
            for name, _, size in csv.reader(record.read_text("utf-8").splitlines()):
                if size and (record.parent.parent / name).stat().st_size != int(size):
                    return False
    except (OSError, ValueError):
        return False
    return bool(records)


class HostFolder:
    """The directory of this host and one grid, and the steps that change it."""

    def __init__(self, path: Path, order: "dict[str, Any]") -> None:
        self._path = path
        self._order = order
        self._current = path / "current"
        self._scratch = path / "scratch"
        self._shared = path.parent / SHARED

    def lock(self) -> IO[str]:
        if sys.platform == "win32":
            raise SetupFailed(NOT_POSIX)
        import fcntl

        self._path.mkdir(0o700, parents=True, exist_ok=True)
        file = (self._path / "lock").open("w")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SetupFailed(
                "another zlb grid command is changing this host, or it was named twice"
            ) from None
        return file

    def add(self) -> bool:
        """Return whether the peer runs. If not, the agent has said why."""
        try:
            environment = self._install()
            if self._run_agent(environment, "add"):
                return True
            if self._current.exists():
                self._run_agent(self._current.resolve(), "restore")
            return False
        finally:
            for path in [*self._path.glob("env-*"), *self._path.glob("scratch")]:
                if path.resolve() != self._current.resolve():
                    shutil.rmtree(path)

    def remove(self) -> bool:
        """Return whether the peer has stopped, and its files may be deleted."""
        if not self.has_state():
            return True
        if not (self._current / "bin/python").exists():
            raise SetupFailed("its installation is damaged: repair it with zlb grid add first")
        return self._run_agent(self._current.resolve(), "remove")

    def has_state(self) -> bool:
        return (self._path / "state").exists()

    def delete(self) -> None:
        shutil.rmtree(self._path)
        root = self._path.parent
        with suppress(OSError):  # another host with this home directory is doing the same, or has just come
            if os.listdir(root) == [SHARED]:
                shutil.rmtree(self._shared, ignore_errors=True)
            root.rmdir()

    def _run_agent(self, environment: Path, action: str) -> bool:
        return subprocess.call([str(environment / "bin/python"), *AGENT, action, str(self._path)]) == 0

    def _install(self) -> Path:
        """Return an environment with the owner's zlb: the current one if it is the same and intact."""
        shutil.rmtree(self._scratch, ignore_errors=True)
        self._scratch.mkdir()
        uv = self._find_uv()
        environment = Path(tempfile.mkdtemp(prefix="env-", dir=str(self._path)))
        self._create_environment(uv, environment)
        python = environment / "bin/python"
        origin = json.dumps([self._order["digest"], str(python.resolve())])
        is_damaged = self._current.exists() and not self._is_usable(uv)
        with suppress(FileNotFoundError):
            if not is_damaged and (self._current / "origin").read_text() == origin:
                return self._current.resolve()
        send("SetupStep", text="installing zlb and its dependencies")
        wheel = self._scratch / self._order["wheel"]
        fetch("wheel", wheel)
        options = ["--python", python, "--no-build"]
        if is_damaged:  # the cache has hard links to the same files
            options.append("--no-cache")
        error = self._try_uv(uv, "pip", "install", *options, wheel)
        if error:
            remedy = "If it cannot reach PyPI, name an index or find-links in ~/.config/uv/uv.toml there"
            raise SetupFailed(f"cannot install zlb's dependencies. {remedy}. uv said: {error}")
        (environment / "origin").write_text(origin)
        return environment

    def _is_usable(self, uv: Path) -> bool:
        python = self._current / "bin/python"
        return is_intact(self._current) and not self._try_uv(uv, "pip", "check", "--python", python)

    def _find_uv(self) -> Path:
        """Use the host's uv, or get one from pip, or from the owner. Many systems have Python without pip."""
        for uv in (self._current / "bin/uv", Path("uv"), Path.home() / ".local/bin/uv"):
            if not try_command(uv, *UV_VENV, "--no-python-downloads", "--help"):  # an old one refuses these
                return uv
        send("SetupStep", text="fetching uv")
        options = "--quiet", "--no-cache-dir", "--retries=1", "--only-binary=:all:", "--target", self._scratch
        error = try_command(sys.executable, "-m", "pip", "install", *options, "uv")
        if not error:
            return self._scratch / "bin/uv"
        if self._order["uv_platform"] == describe_platform():
            uv = self._scratch / "owners-uv"
            fetch("uv", uv)
            uv.chmod(0o700)
            if not try_command(uv, "--version"):
                return uv
        remedy = "Install pip there, or put uv (https://docs.astral.sh/uv/) in ~/.local/bin"
        raise SetupFailed(f"it has no uv, and cannot fetch it. {remedy}. pip said: {error}")

    def _create_environment(self, uv: Path, environment: Path) -> None:
        """Prefer the owner's version of Python, installed or else downloaded, to any other that zlb supports."""
        create = *UV_VENV, environment, "--python"
        wanted = self._order["python"]
        supported = self._order["requires_python"]
        if not self._try_uv(uv, *create, wanted, "--no-python-downloads"):
            return
        send("SetupStep", text=f"fetching Python {wanted}")
        error = self._try_uv(uv, *create, wanted, UV_PYTHON_INSTALL_DIR=str(self._shared / "python"))
        if error and self._try_uv(uv, *create, supported, "--no-python-downloads"):
            remedy = f"Install Python {wanted} there, on the PATH of ssh commands"
            raise SetupFailed(f"it has no usable Python {supported}. {remedy}. uv said: {error}")

    def _try_uv(self, uv: Path, *words: object, **variables: str) -> str:
        cache = str(self._shared / "cache")
        return try_command(uv, "--quiet", "--color=never", *words, UV_CACHE_DIR=cache, **variables)


def serve() -> None:
    if os.name != "posix":
        raise SetupFailed(NOT_POSIX)
    host = re.sub(r"[^A-Za-z0-9._-]", "_", socket.gethostname())
    send("HostHello", host=host)
    order = receive()
    path = Path.home() / ".local/share/zlb-hosts" / f"{host}-{order['grid']}"
    for other in path.parent.glob(f"{host}-{'[0-9a-f]' * len(order['grid'])}"):
        if other != path:
            send("SetupNote", text=f"it also has the peer of another grid, in {other}")
    folder = HostFolder(path, order)
    lock = folder.lock()
    is_removed = False
    try:
        if order["action"] == "add":
            is_done = folder.add()
        else:
            is_done = is_removed = folder.remove()
    finally:
        lock.close()  # NFS cannot delete a directory with an open file
        if is_removed or not folder.has_state():
            folder.delete()
    if is_done:
        send("HostDone")


if __name__ == "__main__":
    try:
        serve()
    except (SetupFailed, OSError) as failure:
        send("HostFailure", text=str(failure))
