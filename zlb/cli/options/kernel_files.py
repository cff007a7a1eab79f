"""Loads the kernel of `--algo FILE.py[:NAME]`. Every mistake raises `click.UsageError`."""

import os
import re
import sys
import traceback
from contextlib import redirect_stdout
from pathlib import Path
from types import CodeType, ModuleType
from typing import cast

import click

from zlb.core import humanize
from zlb.kernels import FILE_MODULE, OWN, Kernel, kernel_names
from zlb.kernels.failures import describe_error

_FILE_AND_NAME = re.compile(r"(?P<file>.+\.py)(?::(?P<name>[^/\\:]*))?", re.IGNORECASE | re.DOTALL)


def load_file_kernel(algo: str) -> Kernel | None:
    """Run the file that `algo` names, and return its kernel. Return None if it is the name of a kernel instead."""
    parts = _FILE_AND_NAME.fullmatch(algo)
    if parts is None or algo in kernel_names():
        return None
    shown = humanize.text(parts["file"])
    path = Path(parts["file"]).expanduser().absolute()
    module = _run_file(_compile_file(path, shown), path, shown)
    kernel = _choose_kernel(module, parts["name"], shown)
    if kernel.name in OWN:
        raise click.UsageError(f"{shown}: {kernel.name} is the name of a built-in kernel; choose another one")
    return kernel


def has_kernel_file(algo: str) -> bool:
    parts = _FILE_AND_NAME.fullmatch(algo)
    return parts is not None and os.path.isfile(parts["file"])


def locate_file_kernel(algo: str) -> str:
    """Return an `--algo` that names the same kernel from any directory."""
    return str(Path(algo).expanduser().absolute())


def _compile_file(path: Path, shown: str) -> CodeType:
    try:
        return compile(path.read_bytes(), path, "exec", dont_inherit=True)
    except OSError as error:
        raise click.UsageError(f"cannot read {shown}: {error.strerror}") from None
    except SyntaxError as error:
        raise _explain(shown, error.lineno, f"{type(error).__name__}: {error.msg}") from None
    except ValueError as error:  # null bytes
        raise _explain(shown, None, f"it is not Python source in UTF-8: {error}") from None


def _run_file(code: CodeType, path: Path, shown: str) -> ModuleType:
    """What the file prints goes to stderr, because stdout is for hits."""
    module = sys.modules[FILE_MODULE] = ModuleType(FILE_MODULE)
    module.__file__ = str(path)
    _add_to_path(path.resolve().parent)
    arguments = sys.argv
    sys.argv = [str(path)]
    try:
        with redirect_stdout(sys.stderr):
            exec(code, vars(module))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the user's code
        frames = traceback.extract_tb(error.__traceback__)
        line = [frame.lineno for frame in frames if frame.filename == code.co_filename][-1]
        raise _explain(shown, line, f"{type(error).__name__}: {describe_error(error)}") from None
    finally:
        sys.argv = arguments
    return module


def _add_to_path(folder: Path) -> None:
    """Let the file import its siblings. They precede installed packages, but not the standard library."""
    sites = (place for place, entry in enumerate(sys.path) if entry.endswith("-packages"))
    sys.path.insert(next(sites, len(sys.path)), str(folder))


def _choose_kernel(module: ModuleType, wanted: str | None, shown: str) -> Kernel:
    kernels = {name: cast(Kernel, value) for name, value in vars(module).items() if _is_kernel(value)}
    if wanted in kernels:
        return kernels[wanted]
    if wanted in vars(module):
        raise click.UsageError(f"{wanted} in {shown} is not a kernel: put @zlb.kernel above its definition")
    if not kernels:
        raise click.UsageError(f"{shown} has no kernel: put @zlb.kernel above a function at its top level")
    if wanted is not None:
        raise click.UsageError(f"{shown} has no kernel named {wanted!r}; its kernels: {', '.join(kernels)}")
    defined_here = {name: kernel for name, kernel in kernels.items() if kernel.__module__ == FILE_MODULE}
    candidates = defined_here or kernels
    first, kernel = next(iter(candidates.items()))
    if any(other is not kernel for other in candidates.values()):
        choice = f"choose one, as in --algo {shown}:{first}"
        raise click.UsageError(f"{shown} has several kernels ({', '.join(candidates)}): {choice}")
    return kernel


def _is_kernel(value: object) -> bool:
    """Ask its class, because a lazy object would load on any attribute."""
    return all(hasattr(type(value), method) for method in ("validate", "checker", "prepare"))


def _explain(shown: str, line: int | None, problem: str) -> click.UsageError:
    place = f"{shown}, line {line}" if line else shown
    return click.UsageError(f"{place}: {humanize.text(problem)}")
