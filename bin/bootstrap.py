"""Make or refresh .venv, optionally with an extra. bootstrap.sh and zlb.cmd run this if the stamps do not match.

Uses the standard library only. Safe when several start at once and when killed anywhere:

* a lock is held, on POSIX by pip too, so that a pip outliving a killed bootstrap still keeps the next one waiting;
* `zlb-building` is there while .venv may be half done, and a .venv found with it is thrown away;
* the stamps that bootstrap.sh compares are taken away first and written last.
"""

import errno
import importlib.util
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
OLD = ROOT / ".venv.old"
WINDOWS = sys.platform == "win32"
PYTHON = VENV / ("Scripts/python.exe" if WINDOWS else "bin/python")
DOT_EVERY_S = 2
BUILDING = VENV / "zlb-building"
PLACE = VENV / "zlb-place"


def main() -> None:
    extra = sys.argv[1] if len(sys.argv) > 1 else ""
    if extra == "--check":  # for zlb.cmd
        sys.exit(not is_stamped(""))
    with open(ROOT / ".venv.lock", "a") as lock:
        if not acquire(lock, wait=False):
            say("another call is making .venv, waiting for it")
            while not acquire(lock, wait=True):  # Windows gives up after ten seconds
                pass
        if not (is_stamped(extra) and is_whole()):  # the call that we waited for may have done it all
            build(extra, lock)


def acquire(lock: IO[str], wait: bool) -> bool:
    try:
        if WINDOWS:
            import msvcrt

            msvcrt.locking(lock.fileno(), msvcrt.LK_LOCK if wait else msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(lock, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except OSError as error:
        if error.errno not in (errno.EAGAIN, errno.EACCES, errno.EDEADLK):
            raise
        return False
    return True


def is_stamped(extra: str) -> bool:
    """The same test as in bootstrap.sh."""
    try:
        return stamp(extra).read_bytes() == (ROOT / "setup.cfg").read_bytes() and PLACE.read_bytes() == here()
    except FileNotFoundError:
        return False


def is_whole() -> bool:
    """Whether .venv has a Python that is new enough, with pip, made here and to the end. One made by hand may be."""
    if BUILDING.exists() or (PLACE.exists() and PLACE.read_bytes() != here()):
        return False
    probe = [PYTHON, "-I", "-c", "import pip, sys; sys.exit(sys.version_info < (3, 11))"]
    return PYTHON.exists() and subprocess.run(probe, check=False, capture_output=True).returncode == 0


def build(extra: str, lock: IO[str]) -> None:
    began = time.monotonic()
    setup = (ROOT / "setup.cfg").read_bytes()  # now: a change made while pip works is for the next call
    if not is_whole():
        make_venv(lock)
    BUILDING.touch()
    stamps = {stamp(""), stamp(extra)}
    for old in VENV.glob("zlb-setup*.cfg"):
        if old.read_bytes() == setup:  # another extra that is up to date stays installed
            stamps.add(old)
        old.unlink()
    what = f"the extra {extra!r}, up to 1 GB in all" if extra else "the packages it needs, 400 MB"
    say(f"installing zlb and {what}: a minute or two")
    target = f"{ROOT}[{extra}]" if extra else f"{ROOT}"
    pip = [PYTHON, "-I", "-m", "pip", "--quiet", "--disable-pip-version-check", "--no-input"]
    installed = run([*pip, "install", "--prefer-binary", "--editable", target], lock)
    BUILDING.unlink()  # pip came to an end, good or bad, so what is there is whole
    if not installed:
        sys.exit("zlb: pip failed, see above; the next call tries again")
    # Where Python may keep no bytecode (PYTHONDONTWRITEBYTECODE), each command would compile zlb again: 0.2 s.
    run([PYTHON, "-I", "-m", "compileall", "-q", ROOT / "zlb"], lock)
    PLACE.write_bytes(here())
    for path in stamps:
        path.write_bytes(setup)
    say(f"ready after {time.monotonic() - began:.0f} s")


def make_venv(lock: IO[str]) -> None:
    if not (importlib.util.find_spec("venv") and importlib.util.find_spec("ensurepip")):
        sys.exit(f"zlb: {sys.executable} has no venv or ensurepip; on Debian: apt install python3-venv")
    say("making .venv (first call only)")
    if VENV.exists():
        shutil.rmtree(OLD, ignore_errors=True)
        VENV.rename(OLD)  # in one step: half removed it could pass for whole
    shutil.rmtree(OLD, ignore_errors=True)
    VENV.mkdir()
    BUILDING.touch()
    if not run([sys.executable, "-I", "-m", "venv", VENV], lock):
        sys.exit("zlb: no .venv could be made, see above")


def run(command: list[str | Path], lock: IO[str]) -> bool:
    """Whether it went well; what it printed is shown only if it did not."""
    with tempfile.TemporaryFile() as output:
        started = subprocess.Popen(
            command,
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            pass_fds=[] if WINDOWS else [lock.fileno()],
        )
        with started:
            wait(started)
        if started.returncode != 0:
            output.seek(0)
            shutil.copyfileobj(output, sys.stderr.buffer)
    return started.returncode == 0


def wait(started: subprocess.Popen[bytes]) -> None:
    """Wait for its end; on a terminal a dot every two seconds shows that something happens."""
    dots = 0
    while True:
        try:
            started.wait(DOT_EVERY_S if sys.stderr.isatty() else None)
            break
        except subprocess.TimeoutExpired:
            dots += 1
            print(".", end="", file=sys.stderr, flush=True)
    if dots:
        print(file=sys.stderr)


def here() -> bytes:
    return os.fsencode(ROOT) + b"\n"


def stamp(extra: str) -> Path:
    return VENV / (f"zlb-setup-{extra}.cfg" if extra else "zlb-setup.cfg")


def say(text: str) -> None:
    print(f"zlb: {text}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"zlb: cannot make .venv: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
