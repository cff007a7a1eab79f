"""Reaches the ports of one host through the user's `ssh`, without ever asking the user anything.

```
 DEALER ── entrance ── ssh -W ══ one login ══ sshd ── 127.0.0.1:PORT there
    └──────────────────── CURVE, end to end ────────────────────┘
```

A login takes up to seconds, and firewalls count them, so all connections share one: the user's own master connection if
it is open, and else ours. Each connection to an entrance becomes the stdin and stdout of an `ssh -W`, so its bytes
never pass through zlb. If the server forbids forwarding, a command copies them there instead, and a thread here drops
what the shell prints before that.

Entrances are Unix sockets in a private directory. Windows has neither those nor shared logins: there an entrance is a
loopback port that admits only this process, and each connection is a login with two copying threads.

Which route works depends on where a laptop is today, so nothing stores or announces it. Each process has its own login,
which costs every command some round trips, but leaves no daemon with access to the hosts.
"""

import os
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

from zlb.core.ids import Endpoint
from zlb.drivers.spare_threads import try_thread
from zlb.drivers.system.process_trees import start_detached
from zlb.drivers.system.sockets import HAS_IPC, LOOPBACK, unix_family
from zlb.green_threads import adopt_pipe, adopt_socket, sleep, wait_for_child

COMMAND_OPTIONS = (
    "-T",
    "-a",
    "-x",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
)
"""As with scp, the settings for interactive logins do not apply."""
UNATTENDED = "-oBatchMode=yes", "-oConnectTimeout=15", "-oServerAliveInterval=5", "-oServerAliveCountMax=3"
LOGINS_MAX = 8
"""By default the sshd of a jump host drops logins beyond 10 unfinished ones."""
ANSWER_S = 30.0
MASTER_S = 4.0
"""If the user's master connection has not answered by then, a new login is tried."""
IDLE_S = 30.0
"""A login without connections ends after this time."""
POLL_S = 1.0
THREAD = "zlb-ssh"
NO_THREAD = "no thread can start"
CHUNK_BYTES = 1 << 18
NO_SIGPIPE = getattr(socket, "MSG_NOSIGNAL", 0)
"""The user's program may have made that signal fatal."""
ZMTP_START = b"\xff"
"""What every ZeroMQ listener sends first."""

GREETING = b"ZLB-READY"
GREET = """import sys; print("zlb-ready".upper(), flush=True)"""
"""In upper case, because a shell may echo the command."""
HOLD = f"python3 -I -S -c '{GREET}; sys.stdin.read()'"
COPY = (
    f"python3 -I -S -c '{GREET}; import os, socket, threading; s = socket.create_connection(sys.argv[1:]); "
    "s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1); out = sys.stdout.buffer; "
    f'up = lambda: (any(map(s.sendall, iter(lambda: os.read(0, {CHUNK_BYTES}), b""))), s.shutdown(socket.SHUT_WR)); '
    "threading.Thread(target=up, daemon=True).start(); "
    f'any(out.write(data) and out.flush() for data in iter(lambda: s.recv({CHUNK_BYTES}), b""))\''
)
"""One line without backslashes or exclamation marks, which every shell reads alike."""
GUARD = """
exec 3>&2 2>/dev/null
trap : TERM
{ cat; exec >&-; sleep 1; kill 0; } | { (exec "$@" 2>&3); kill 0; }
rm -rf "$0"
"""
"""Runs a command until it ends or our stdin closes, as it does when zlb is killed. The second is for last messages."""
REFUSE_PROMPT = '#!/bin/sh\necho "it would have to ask: $1" >&2\nkill $PPID\n'
"""The ssh for a jump host does not inherit BatchMode. It would try empty passwords, which can lock the account."""

_LOGINS = threading.Semaphore(LOGINS_MAX)


class RemotePort(NamedTuple):
    """Where a node listens, as seen from its own host."""

    host: str
    port: int


def open_tunnel(destination: str, target: RemotePort) -> SshTunnel:
    """Log in, in order to reach `target` first. Raise `OSError` with ssh's reason.

    The user's master connection needs no password, but hangs after a change of network. A slow link looks the same.
    """
    if not (HAS_IPC and _has_master(destination)):
        return SshTunnel(destination)
    with suppress(OSError):
        return _borrow_master(destination, target, MASTER_S)
    with suppress(OSError):
        return SshTunnel(destination)
    try:
        return _borrow_master(destination, target, ANSWER_S)
    except OSError as error:
        raise OSError(f"{error}; run ssh -O exit {destination}, and log in again") from None


def _has_master(destination: str) -> bool:
    """Ask the local process of the user's master connection. That does not involve the server."""
    null = subprocess.DEVNULL
    command = "ssh", *COMMAND_OPTIONS, *UNATTENDED, "-Ocheck", "--", destination
    return start_detached(command, stdin=null, stdout=null, stderr=null).wait() == 0


def _borrow_master(destination: str, target: RemotePort, patience_s: float) -> SshTunnel:
    tunnel = SshTunnel(destination, is_borrowed=True)
    if not tunnel.gets_answer(target, patience_s):
        tunnel.close()
        raise OSError("the open connection does not answer")
    return tunnel


class SshTunnel:
    """One login, for any thread. It never reopens.

    If it `is_borrowed`, it uses the user's master connection, and holds no session there. A server may allow only one
    (`MaxSessions`), which the user needs; `ssh -W` does not count.
    """

    def __init__(self, destination: str, is_borrowed: bool = False) -> None:
        self._destination = destination
        self._is_borrowed = is_borrowed
        self._folder = _make_folder()
        self._options: tuple[str, ...] = *COMMAND_OPTIONS, *UNATTENDED
        self._lock = threading.Lock()
        self._entrances: dict[RemotePort, Endpoint] = {}
        self._streams: set[subprocess.Popen[bytes]] = set()
        self._used_at = time.monotonic()
        self._closed = threading.Event()
        try:
            self._variables = self._forbid_prompts()
            self._login = self._guard_folder() if is_borrowed else self._log_in()
        except OSError:
            shutil.rmtree(self._folder, ignore_errors=True)
            raise
        if not try_thread(THREAD, self._watch):
            _end(self._login)
            raise OSError(NO_THREAD)

    @property
    def is_open(self) -> bool:
        return not self._closed.is_set()

    def gets_answer(self, target: RemotePort, patience_s: float) -> bool:
        """Return whether the server grants or refuses a connection in time."""
        return self._read_start(target, is_forwarded=True, patience_s=patience_s) is not None

    def open_entrance(self, target: RemotePort) -> Endpoint | None:
        """Return a local endpoint that leads to `target`; None if no node listens there. Raise `OSError`."""
        self._used_at = time.monotonic()
        # `ssh -W` fails alike for a closed port and for a server that forbids it. The command tells them apart.
        start = self._read_start(target, is_forwarded=True)
        is_forwarded = start in (ZMTP_START, None)
        if not is_forwarded:
            start = self._read_start(target, is_forwarded=False)
            if start is None and self._is_borrowed and self._check_login():
                raise OSError("the port is closed or forwarding is forbidden, and no session could be opened")
        if start is None:
            if self._is_borrowed:  # it may have no ServerAliveInterval, and would hang for hours
                self.close()
            raise OSError("the connection was lost")
        if start != ZMTP_START:
            return None
        with self._lock:
            if target not in self._entrances:
                listener, entrance = self._listen()
                if not try_thread(THREAD, self._accept, listener, target, is_forwarded):
                    listener.close()
                    self.close()  # the entrance's name is taken
                    raise OSError(NO_THREAD)
                self._entrances[target] = entrance
            return self._entrances[target]

    def close(self) -> None:
        """End the login and its connections, without waiting for that."""
        self._closed.set()

    # -- the login

    def _forbid_prompts(self) -> dict[str, str]:
        if not HAS_IPC:
            self._folder.rmdir()
            return os.environ | {"SSH_ASKPASS_REQUIRE": "never"}
        askpass = self._folder / "askpass"
        askpass.write_text(REFUSE_PROMPT)
        askpass.chmod(0o700)
        # Before OpenSSH 8.4, only DISPLAY turns it on.
        return {"DISPLAY": "none", **os.environ, "SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}

    def _guard_folder(self) -> subprocess.Popen[bytes]:
        """Start a local stand-in for the login, which only removes the folder at the end."""
        command = ["/bin/sh", "-c", GUARD, str(self._folder), "cat"]
        return self._start(command, subprocess.PIPE, subprocess.DEVNULL)

    def _check_login(self) -> bool:
        """Close the tunnel if its login has ended. Otherwise each connection would try a login of its own."""
        if self._login.poll() is not None or (self._is_borrowed and not _has_master(self._destination)):
            self.close()
        return self.is_open

    def _log_in(self) -> subprocess.Popen[bytes]:
        command = self._make_command("-oControlMaster=no", remote=HOLD)
        if HAS_IPC:
            self._options += (f"-oControlPath={self._folder}/master",)
            command = self._make_command("-oControlMaster=yes", "-oControlPersist=no", remote=HOLD)
            command = ["/bin/sh", "-c", GUARD, str(self._folder), *command]
        # Hosts that are switched off must not hold up the others for long.
        has_turn = _LOGINS.acquire(timeout=ANSWER_S / 6)
        try:
            with tempfile.TemporaryFile() as errors:
                login = self._start(command, subprocess.PIPE, subprocess.PIPE, errors)
                if _read_in_time(login, skip_to_greeting, ANSWER_S):
                    return login
                _end(login)
                errors.seek(0)
                lines = errors.read().decode(errors="replace").strip().splitlines()
                lines = [
                    line for line in lines if "UNKNOWN port" not in line and "kex_exchange" not in line
                ] or lines
                raise OSError(
                    lines[-1].strip().removeprefix("ssh: ") if lines else "the login does not finish"
                )
        finally:
            if has_turn:
                _LOGINS.release()

    def _watch(self) -> None:
        self._used_at = time.monotonic()
        while not self._closed.wait(POLL_S):
            if self._streams:
                self._used_at = time.monotonic()
            if self._login.poll() is not None or time.monotonic() - self._used_at > IDLE_S:
                self.close()
        for stream in self._streams.copy():
            stream.terminate()
        _end(self._login)

    def _make_command(self, *options: str, remote: str = "") -> list[str]:
        return ["ssh", *self._options, *options, "--", self._destination, *filter(None, [remote])]

    def _start(
        self,
        command: list[str],
        stdin: int,
        stdout: int,
        stderr: int | IO[bytes] = subprocess.DEVNULL,
    ) -> subprocess.Popen[bytes]:
        """It has no terminal, so it cannot ask there, and Ctrl-C leaves it to carry the goodbyes."""
        process = start_detached(
            command, bufsize=0, stdin=stdin, stdout=stdout, stderr=stderr, env=self._variables
        )
        if process.stdout:
            process.stdout = adopt_pipe(process.stdout)
        return process

    # -- connections

    def _make_stream_command(self, target: RemotePort, is_forwarded: bool) -> list[str]:
        host = target.host.strip("[]")
        if not re.fullmatch(r"[\w.:-]+", host):
            raise OSError(f"{host!a} is not a valid address")
        if is_forwarded:
            return self._make_command("-oControlMaster=no", f"-W[{host}]:{target.port}")
        return self._make_command("-oControlMaster=no", remote=f"{COPY} {host} {target.port}")

    def _read_start(
        self, target: RemotePort, is_forwarded: bool, patience_s: float = ANSWER_S
    ) -> bytes | None:
        """Return the first byte of a new connection, which is empty if it is refused; None if ssh fails or hangs."""

        def read(output: IO[bytes]) -> bytes | None:
            return output.read(1) if is_forwarded or skip_to_greeting(output) else None

        if not self._check_login():
            return None
        stream = self._start(
            self._make_stream_command(target, is_forwarded), subprocess.PIPE, subprocess.PIPE
        )
        try:
            return _read_in_time(stream, read, patience_s)
        finally:
            _end(stream)

    def _listen(self) -> tuple[socket.socket, Endpoint]:
        if HAS_IPC:
            path = str(self._folder / str(len(self._entrances)))
            return socket.create_server(path, family=unix_family()), Endpoint(f"ipc://{path}")
        listener = socket.create_server((LOOPBACK, 0))
        return listener, Endpoint(f"tcp://{LOOPBACK}:{listener.getsockname()[1]}")

    def _accept(self, made: socket.socket, target: RemotePort, is_forwarded: bool) -> None:
        with adopt_socket(made) as listener:
            listener.settimeout(POLL_S)
            while self.is_open:
                try:
                    connection = adopt_socket(listener.accept()[0])
                except TimeoutError:
                    continue
                except OSError:  # out of descriptors; the DEALER connects again
                    sleep(POLL_S)
                    continue
                command = self._make_stream_command(target, is_forwarded)
                if not try_thread(THREAD, self._carry, connection, command, is_forwarded):
                    connection.close()

    def _carry(self, connection: socket.socket, command: list[str], is_forwarded: bool) -> None:
        """Serve one connection until either side ends it. After a failure, the DEALER connects again."""
        with connection, suppress(OSError):
            if not self._check_login() or not (HAS_IPC or _is_from_this_process(connection)):
                return
            began = time.monotonic()
            connection.settimeout(ANSWER_S if HAS_IPC else None)  # ssh makes the socket non-blocking
            stdin = connection.fileno() if HAS_IPC else subprocess.PIPE
            stream = self._start(command, stdin, stdin if is_forwarded else subprocess.PIPE)
            self._streams.add(stream)
            try:
                if stream.stdin and not try_thread(THREAD, _copy_to_pipe, connection, stream.stdin):
                    return
                if stream.stdout is None:
                    wait_for_child(stream)
                elif is_forwarded or skip_to_greeting(stream.stdout):
                    while data := stream.stdout.read(CHUNK_BYTES):
                        connection.sendall(data, NO_SIGPIPE)
            finally:
                _end(stream)
                self._streams.discard(stream)
                if stream.stdout:
                    stream.stdout.close()
            # While the node is down, libzmq would start ten processes a second.
            sleep(max(0, began + POLL_S - time.monotonic()))
            connection.shutdown(socket.SHUT_RDWR)


def skip_to_greeting(output: IO[bytes]) -> bool:
    """Drop what the start-up files of the shell print. Return False if the output ends first."""
    return any(line.rstrip().endswith(GREETING) for line in output)


def _make_folder() -> Path:
    """The path of a Unix socket is short, and ssh interprets spaces and % in it."""
    is_usable = not HAS_IPC or re.fullmatch(r"[\w/.-]{1,55}", tempfile.gettempdir(), re.ASCII)
    return Path(tempfile.mkdtemp(prefix="zlb-ssh-", dir=None if is_usable else "/tmp"))


def _read_in_time[T](
    process: subprocess.Popen[bytes], read: Callable[[IO[bytes]], T], patience_s: float
) -> T | None:
    """Apply `read` to the output, and close that. A hung master connection keeps it open even after the process."""
    result: Future[T] = Future()

    def run(output: IO[bytes]) -> None:
        with output:
            result.set_result(read(output))

    assert process.stdout is not None
    if not try_thread(THREAD, run, process.stdout):
        process.stdout.close()
        _end(process)
        raise OSError(NO_THREAD)
    try:
        return result.result(patience_s)
    except TimeoutError:
        return None


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.stdin:
        process.stdin.close()
    process.terminate()
    wait_for_child(process)


def _copy_to_pipe(connection: socket.socket, pipe: IO[bytes]) -> None:
    with suppress(OSError, ValueError), pipe:  # the other direction has ended
        while data := connection.recv(CHUNK_BYTES):
            while data:
                data = data[pipe.write(data) :]


def _is_from_this_process(connection: socket.socket) -> bool:
    import psutil

    ends = connection.getpeername(), connection.getsockname()
    return any((one.laddr, one.raddr) == ends for one in psutil.Process().net_connections("tcp4"))
