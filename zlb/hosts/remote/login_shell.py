"""Runs a command as sshd would, without a connection: as `SHELL -c COMMAND`, with the variables that sshd has set.

    sshd ──► the account's shell ──► bootstrap ──► agent      reads what sshd gave the shell, and writes a script
    systemd, launchd or the agent ──► that script ──► the account's shell ──► zlb peer       each replaces the former

So the shell reads its start-up files at every start of the peer, and only once, and a service has the same environment
as a detached process. The script is for /bin/sh, because a Python from `module load` may not start before that.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

import psutil

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.host_name import read_host_name
from zlb.hosts.remote.owner_line import MARK

ENV = "/usr/bin/env"
PRETENDED = {"SSH_CLIENT": "127.0.0.1 0 22", "SSH_CONNECTION": "127.0.0.1 0 127.0.0.1 22"}
"""Bash reads ~/.bashrc for a command only if it sees these. The command itself does not get them."""
SHELL_S = 120.0
_OF_ONE_SESSION = re.compile(r"SSH_|XDG_SESSION_|KRB5CCNAME=FILE:|(SHLVL|_|PWD|OLDPWD)=")
_SHOW_VARIABLES = f"import json, psutil; print({MARK!r} + json.dumps(psutil.Process().environ()))"


def read_sshd_variables() -> dict[str, str]:
    """Return the environment with which the shell of this SSH session has started."""
    with suppress(psutil.Error, IndexError):  # the system hides it, so the start-up files are applied twice
        variables: dict[str, str] = psutil.Process().parents()[1].environ()
        if "SSH_CONNECTION" in variables:
            return variables
    return dict(os.environ)


def write_script(variables: Mapping[str, str]) -> str:
    """Return a script that passes its argument to the shell. Its text changes with all else that needs a restart."""
    shown = subprocess.check_output(["/bin/sh", "-c", "umask; ulimit -s; ulimit -n"], text=True)
    umask, *limits = shown.split()
    lines = [
        f"# Written by zlb grid add on {read_host_name()!a}, with the limits {limits}.",
        f"umask {umask}",
    ]
    for name, value in sorted((_drop_session(variables) | PRETENDED).items()):
        if name.isascii() and name.isidentifier():
            lines.append(f"export {name}={shlex.quote(value)}")
    lines += ["cd", f'exec {ENV} -u OLDPWD -u SHLVL "${{SHELL:-/bin/sh}}" -c "$1"', ""]
    return "\n".join(lines)


def wrap_command(script: Path, command: Sequence[str]) -> list[str]:
    """Return a command line that runs `command` through a file from `write_script`."""
    words = ENV, *(f"-u{name}" for name in PRETENDED), *command
    return [ENV, "-i", "/bin/sh", str(script), " ".join(["exec", *map(_quote, words)])]


def probe_variables(script: Path) -> dict[str, str]:
    """Return the environment that a command would get now. Raise `ZlbError` if the shell does not run it."""
    command = wrap_command(script, (sys.executable, "-P", "-c", _SHOW_VARIABLES))
    with TemporaryFile("w+", errors="replace") as file:  # a start-up file may leave a process behind
        with suppress(subprocess.TimeoutExpired):  # then the mark is missing
            subprocess.call(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, timeout=SHELL_S)
        file.seek(0)
        before, mark, after = file.read().partition(MARK + "{")
    if not mark:
        last_line = before.strip().rpartition("\n")[2] or "no output"
        why = f"zlb's Python does not start after the start-up files of its shell: {last_line}"
        raise ZlbError(why, ExitCode.FAILED)
    return dict(json.loads("{" + after.partition("\n")[0]))


def list_changed(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that differ."""
    return sorted({name for name, _ in _drop_session(old).items() ^ _drop_session(new).items()})


def _drop_session(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in variables.items() if not _OF_ONE_SESSION.match(f"{name}={value}")}


def _quote(word: str) -> str:
    """Within single quotes, fish still reads backslashes, and csh exclamation marks."""
    if re.fullmatch(r"[\w./-]+", word, re.ASCII):
        return word
    return "'" + re.sub(r"['\\!]", r"'\\\g<0>'", word) + "'"
