"""Make or refresh .venv, optionally with an extra. bootstrap.sh and zlb.cmd run this if the stamps do not match.

It installs with the first of these that succeeds:

1. uv, with the tested versions of constraints.txt. It is the fastest, but it is used only where it does what pip would:
   in a new .venv, and if each of pip's settings can be translated.
2. pip, with the tested versions of the packages that .venv lacks.
3. pip, with the ranges of setup.cfg.

Uses the standard library only. Safe when several start at once and when killed anywhere:

* a lock is held, on POSIX by pip too, so that a pip outliving a killed bootstrap still keeps the next one waiting;
* `zlb-building` is there while .venv may be half done. In a new .venv it is empty. Otherwise it lists the packages from
  before, and a .venv that is found with other packages is replaced;
* the stamps that bootstrap.sh compares are written last, and do not count while `zlb-building` is there.

Only an unfinished new .venv is ever deleted. Any other may hold the user's packages, and is kept as `.venv.old-N`.
"""

import ast
import configparser
import errno
import importlib.util
import itertools
import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
DISCARDED = ROOT / ".venv.discarded"
KEPT_PREFIX = ".venv.old-"
WINDOWS = sys.platform == "win32"
PYTHON = VENV / ("Scripts/python.exe" if WINDOWS else "bin/python")
DOT_EVERY_S = 2
COMPILERS_MAX = 16
"""More would save little, and cost much in a container that may use only a few of the machine's cores."""
BUILDING = VENV / "zlb-building"
PLACE = VENV / "zlb-place"
CONSTRAINTS = "constraints.txt"
"""Relative to ROOT, where commands run: uv splits such a path at spaces."""
INCLUDED_EXTRAS = {"test": ("test-quick", "gpu")}
"""The extras that another one installs too."""
PIP: list[str | Path] = [PYTHON, "-I", "-m", "pip", "--disable-pip-version-check", "--no-input"]
PIP_INSTALL = [*PIP, "install", "--quiet", "--no-compile", "--prefer-binary"]
NEUTRAL_SETTINGS = {
    "break-system-packages", "cache-dir", "config-file", "default-timeout", "disable-pip-version-check",
    "no-cache-dir", "no-input", "prefer-binary", "progress-bar", "quiet", "require-virtualenv", "retries",
    "root-user-action", "timeout",
}  # fmt: skip
"""Settings of pip without which uv still installs the same packages from the same places."""


def main() -> None:
    extra = sys.argv[1] if len(sys.argv) > 1 else ""
    if extra == "--check":  # for zlb.cmd
        sys.exit(not is_stamped(""))
    with open(ROOT / ".venv.lock", "a") as lock:
        if not acquire(lock, wait=False):
            say("another call is making .venv, waiting for it")
            while not acquire(lock, wait=True):  # Windows gives up after ten seconds
                pass
        if BUILDING.exists() and BUILDING.read_bytes() == describe_packages():
            BUILDING.unlink()  # an earlier call was stopped before it changed anything
        restore_kept_venv()
        if not (is_stamped(extra) and is_whole(VENV)):  # the call that we waited for may have done it all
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
    if BUILDING.exists():
        return False
    try:
        return stamp(extra).read_bytes() == (ROOT / "setup.cfg").read_bytes() and is_from_here(VENV)
    except FileNotFoundError:
        return False


def is_from_here(venv: Path) -> bool:
    """Whether an installation in `venv` was completed while the clone was where it is now."""
    place = venv / PLACE.name
    return place.exists() and place.read_bytes() == here()


def is_whole(venv: Path) -> bool:
    """Whether `venv` has a Python that is new enough, with pip, made here and to the end. One made by hand may be."""
    has_moved = (venv / PLACE.name).exists() and not is_from_here(venv)
    if has_moved or (venv / BUILDING.name).exists():
        return False
    python = venv / PYTHON.relative_to(VENV)
    probe: list[str | Path] = [python, "-I", "-c", "import pip, sys; sys.exit(sys.version_info < (3, 14))"]
    return python.exists() and subprocess.run(probe, check=False, capture_output=True).returncode == 0


def build(extra: str, lock: IO[str]) -> None:
    began = time.monotonic()
    setup = (ROOT / "setup.cfg").read_bytes()  # now: a change made while pip works is for the next call
    is_new = not is_whole(VENV)
    if is_new:
        make_venv(lock)
    what = f"the extra {extra!r}, up to 1 GB in all" if extra else "the packages it needs, 400 MB"
    say(f"installing zlb and {what}")
    before = describe_packages()
    if not is_new:
        write_atomically(BUILDING, before)
    is_installed = install(f"{ROOT}[{extra}]" if extra else f"{ROOT}", is_new, lock)
    if describe_packages() != before:
        for old in VENV.glob("zlb-setup*.cfg"):
            if old.read_bytes() != setup:  # the packages may no longer suit that setup.cfg
                old.unlink()
    flush_disks()
    BUILDING.unlink()  # pip came to an end, good or bad, so what is there is whole
    if is_installed:
        write_atomically(PLACE, here())
        compile_bytecode()
        for installed in ("", *INCLUDED_EXTRAS.get(extra, ()), extra):
            stamp(installed).write_bytes(setup)
        flush_disks()
        say(f"ready after {time.monotonic() - began:.0f} s")
    elif PLACE.exists() and has_requirements(extra, lock):
        say("pip failed, see above; the installed packages suffice, and the next call tries again")
    else:
        sys.exit("zlb: pip failed, see above; the next call tries again")


def install(target: str, is_new: bool, lock: IO[str]) -> bool:
    settings = read_pip_settings()
    options = ["--editable", target]
    if "no-binary" not in settings:
        # On a newer Python, a tested version has no wheel, and its build would fail only after minutes.
        options.append("--only-binary=:all:")
    if is_new and install_with_uv(options, settings, lock):
        return True
    with tempfile.TemporaryDirectory() as folder:
        pins = Path(folder, CONSTRAINTS)
        pins.write_text("\n".join(list_missing_pins()), "utf-8")
        if run_pip(["--constraint", pins, *options], lock, silent=True):
            return True
    say(f"cannot install the tested versions of {CONSTRAINTS}; trying the ranges of setup.cfg")
    return run_pip(["--editable", target], lock)


def install_with_uv(options: list[str], settings: dict[str, str], lock: IO[str]) -> bool:
    """Fill a new .venv, or leave it in a state from which pip can continue."""
    translator = runpy.run_path(str(ROOT / "zlb/drivers/pip_settings.py"))
    if settings.keys() - {*translator["TRANSLATED"], "constraint", *NEUTRAL_SETTINGS}:
        return False
    if not run_pip(["--constraint", CONSTRAINTS, "--only-binary=uv", "uv"], lock, silent=True):
        return False
    for name in list(os.environ):
        if name.startswith("UV_"):  # only pip's configuration counts
            del os.environ[name]
    index = translator["translate"](settings)
    command = [PYTHON, "-I", "-m", "uv", "pip", "install", "--no-config", "--python", PYTHON, *index.options]
    for path in (CONSTRAINTS, *settings.get("constraint", "").split()):
        command += ["--constraints", path, "--build-constraints", path]
    before = describe_packages()
    downloads = VENV / "zlb-downloads"  # on the same disk, so that uv links the files
    command += ["--cache-dir", downloads, *options, "--no-binary=zlb"]
    is_installed = run(command, lock, silent=True, variables=index.variables) == 0
    shutil.rmtree(downloads, ignore_errors=True)
    if not is_installed:
        say("uv failed; trying pip, which is slower")
        if describe_packages() != before:  # pip would take half a package for a whole one
            make_venv(lock)
    return is_installed


def read_pip_settings() -> dict[str, str]:
    """Return what pip's files and variables set for `pip install`. If they are invalid, that command says so."""
    listing = [PYTHON, "-I", "-X", "utf8", "-m", "pip", "config", "list"]
    variables = os.environ | {"PIP_QUIET": "0"}  # or the list would be empty
    listed = subprocess.run(listing, env=variables, check=False, capture_output=True, encoding="utf-8")
    exit_if_killed(listed.returncode)
    settings = {}
    for section in ("global", "install", ":env:"):  # later ones override earlier ones
        for name, quoted in re.findall(rf"(?m)^{section}\.([\w-]+)=(.*)", listed.stdout):
            if value := ast.literal_eval(quoted):
                settings[name] = value
    return settings


def list_missing_pins() -> list[str]:
    """Return the constraints without those for installed packages, whose versions the user may have chosen."""
    script = "import importlib.metadata as m; print(*(d.metadata.get('Name') for d in m.distributions()))"
    listed = subprocess.run([PYTHON, "-I", "-c", script], check=False, capture_output=True, text=True)
    exit_if_killed(listed.returncode)
    installed = re.sub(r"[-_.]+", "-", listed.stdout).lower().split()
    pins = (ROOT / CONSTRAINTS).read_text("utf-8").splitlines()
    return [pin for pin in pins if pin.partition("==")[0] not in installed]


def has_requirements(extra: str, lock: IO[str]) -> bool:
    """Return whether pip finds all that setup.cfg requires without an index, as after an update that needs nothing."""
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg", "utf-8")
    lines = setup["options"]["install_requires"].splitlines()
    if extra:
        lines += setup["options.extras_require"][extra].splitlines()
    return run_pip(["--no-index", *filter(None, lines)], lock, silent=True)


def find_site_packages() -> list[Path]:
    return sorted(VENV.glob("Lib/site-packages" if WINDOWS else "lib/*/site-packages"))


def describe_packages() -> bytes:
    """Return a text that changes as soon as an installer begins to add or remove a package. It is never empty."""
    names = {path.name for folder in find_site_packages() for path in folder.iterdir()}
    return ascii(sorted(names - {"__pycache__"})).encode()


def compile_bytecode() -> None:
    """Compile on all cores. Sandboxed workers, and Python with PYTHONDONTWRITEBYTECODE, cannot save it later.

    The compilers are independent, because the process pool of `compileall -j` can deadlock on a signal. Bytecode is
    written atomically, so they need no lock. As with pip, a file that is not valid Python is no error.
    """
    sources = list_sources()
    count = min(os.cpu_count() or 1, COMPILERS_MAX)
    command: list[str | Path] = [PYTHON, "-I", "-X", "utf8", "-m", "compileall", "-qq", "-i", "-"]
    compilers = []
    for number in range(count):
        with tempfile.TemporaryFile() as share:
            share.writelines(os.fsencode(path) + b"\n" for path in sources[number::count])
            share.seek(0)
            compiler = subprocess.Popen(
                command, stdin=share, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
        compilers.append(compiler)
    for compiler in compilers:
        wait(compiler)


def list_sources() -> list[Path]:
    """Return the modules to compile, largest first, so that dealing them out gives equal shares."""
    sources = []
    for folder in (ROOT / "zlb", *find_site_packages()):
        for path in folder.rglob("*.py"):
            is_test = "tests" in path.relative_to(folder).parts  # much of numba and NumPy; zlb needs none
            if path.is_file() and not is_test:
                sources.append(path)
    return sorted(sources, key=os.path.getsize, reverse=True)


def make_venv(lock: IO[str]) -> None:
    if not (importlib.util.find_spec("venv") and importlib.util.find_spec("ensurepip")):
        sys.exit(f"zlb: {sys.executable} has no venv or ensurepip; on Debian: apt install python3-venv")
    remove_venv()
    say("making .venv (first call only)")
    VENV.mkdir()
    BUILDING.touch()
    if run([sys.executable, "-I", "-m", "venv", VENV], lock) != 0:
        sys.exit("zlb: no .venv could be made, see above")


def remove_venv() -> None:
    """Free the name .venv, and keep whatever the user may have added."""
    shutil.rmtree(DISCARDED, ignore_errors=True)  # an interrupted call may have left it
    if not VENV.exists():
        return
    is_unfinished = BUILDING.exists() and not BUILDING.read_bytes()
    if is_unfinished or not any(VENV.iterdir()):
        VENV.rename(DISCARDED)  # in one step: half removed it could pass for whole
        shutil.rmtree(DISCARDED, ignore_errors=True)
    else:
        names = (ROOT / f"{KEPT_PREFIX}{number}" for number in itertools.count(1))
        kept = next(name for name in names if not os.path.lexists(name))
        say(f".venv {explain_unusable()}; keeping it as {kept}, with any packages that you have added")
        VENV.rename(kept)


def explain_unusable() -> str:
    settings = VENV / "pyvenv.cfg"
    text = settings.read_text(errors="replace") if settings.exists() else ""
    version = re.search(r"^version\w* *= *3\.(\d+)", text, re.MULTILINE)
    if version and int(version[1]) < 14:
        return f"has Python 3.{version[1]}, but zlb needs 3.14 or newer"
    return "was moved or is incomplete"


def restore_kept_venv() -> None:
    """If the clone has been moved back, use the environment that it had here. That needs no network."""
    if not VENV.exists() or is_from_here(VENV):
        return
    for kept in sorted(ROOT.glob(f"{KEPT_PREFIX}*")):
        if is_from_here(kept) and is_whole(kept):
            remove_venv()
            say(f"restoring {kept.name}, which was made here, as .venv")
            kept.rename(VENV)
            return


def run_pip(arguments: list[str | Path], lock: IO[str], silent: bool = False) -> bool:
    """Return whether `pip install` has succeeded."""
    status = run([*PIP_INSTALL, *arguments], lock, silent)
    exit_if_killed(status)
    return status == 0


def exit_if_killed(status: int) -> None:
    """Stop if a signal has ended a step. The next one would take half a package, or half an answer, for the whole."""
    if status < 0:
        sys.exit(f"zlb: signal {-status} has stopped the installation; the next call tries again")


def run(
    command: list[str | Path], lock: IO[str], silent: bool = False, variables: dict[str, str] | None = None
) -> int:
    """Return the command's exit status. If it has failed, show its output, unless `silent`."""
    with tempfile.TemporaryFile() as output:
        started = subprocess.Popen(
            command,
            cwd=ROOT,
            env=os.environ | (variables or {}),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            pass_fds=[] if WINDOWS else [lock.fileno()],
        )
        with started:
            wait(started)
        if started.returncode != 0 and not silent:
            output.seek(0)
            shutil.copyfileobj(output, sys.stderr.buffer)
    return started.returncode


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


def write_atomically(path: Path, content: bytes) -> None:
    partial = path.with_suffix(".part")
    with open(partial, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def flush_disks() -> None:
    """pip and uv flush nothing, so a power failure would leave empty files in a .venv that counts as whole."""
    if not WINDOWS:  # which has no such call
        os.sync()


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
