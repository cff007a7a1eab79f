"""Stands in for `systemctl --user` and `loginctl` on the machines of `ssh_lab.py`, because systemd needs a cgroup.

As with systemd, a unit inherits nothing from the caller, and `Environment`, `NoNewPrivileges` and `ConditionHost` take
effect. The account may linger if /tmp/may-linger exists. `systemctl --user start default.target` is a boot.
"""

import getpass
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

UNITS = Path.home() / ".config/systemd/user"
RUNTIME = Path(os.environ.get("PRETENDED_RUNTIME", "/tmp"))
LINGERS = RUNTIME / "lingers"


def find_process(unit):
    try:
        pid = int((RUNTIME / unit).read_text())
        return pid if "zombie" not in Path(f"/proc/{pid}/status").read_text() else None
    except OSError:
        return None


def stop(unit):
    if pid := find_process(unit):
        os.kill(pid, signal.SIGTERM)
    while find_process(unit):
        time.sleep(0.1)


def read_values(unit, key):
    lines = (UNITS / unit).read_text().replace("%%", "%").splitlines()
    return [line.partition("=")[2] for line in lines if line.startswith(f"{key}=")]


def start(unit):
    conditions = [value.removeprefix("|") for value in read_values(unit, "ConditionHost")]
    if conditions and {socket.gethostname(), Path("/srv/machine-id").read_text().strip()}.isdisjoint(
        conditions
    ):
        return
    command = ["env", "-i", f"HOME={Path.home()}", f"USER={getpass.getuser()}", "PATH=/usr/bin:/bin"]
    command += shlex.split(" ".join(read_values(unit, "Environment")))
    if read_values(unit, "NoNewPrivileges") == ["yes"]:
        command += ["setpriv", "--no-new-privs"]
    command += shlex.split(read_values(unit, "ExecStart")[0].replace("$$", "$"))
    with open(RUNTIME / f"{unit}.log", "ab") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        process = subprocess.Popen(command, cwd=Path.home(), umask=0o022, start_new_session=True, **streams)
    (RUNTIME / unit).write_text(str(process.pid))


def enable(unit):
    known = UNITS / unit.name
    if unit.is_absolute() and not known.exists():
        UNITS.mkdir(parents=True, exist_ok=True)
        known.symlink_to(unit)
    if not known.exists():
        sys.exit(f"Unit file {unit} does not exist.")


def main():
    match [word for word in sys.argv[1:] if not word.startswith("-")]:
        case ["show-user", _]:
            print("Linger=yes" if LINGERS.exists() else "Linger=no")
        case ["enable-linger"] if os.path.exists("/tmp/may-linger"):
            LINGERS.touch()
        case ["start", "default.target"]:
            for path in UNITS.glob("*.service"):
                start(path.name)
        case ["start" | "restart", unit]:
            stop(unit)
            start(unit)
        case ["stop" | "disable", unit]:
            stop(unit)
            if "disable" in sys.argv and (UNITS / unit).is_symlink():
                (UNITS / unit).unlink()
        case ["enable", unit]:
            enable(Path(unit))
        case ["is-active", unit]:
            sys.exit(0 if find_process(unit) else 3)
        case ["show" | "daemon-reload" | "is-enabled", *_]:
            pass
        case words:
            sys.exit(f"refused: {words}")


if __name__ == "__main__":
    main()
