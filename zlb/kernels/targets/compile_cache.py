"""Compiles search loops with LLVM when they are first needed, and keeps their object code in files.

Loading such a file takes two milliseconds, and no numba. Its name has a hash of everything that the code depends on:
the `Spec`, the version of LLVM, and the source code that emitted it. Files are replaced atomically and begin with a
checksum, so that any number of processes may use them, and a process that dies while writing does no harm.
"""

import atexit
import ctypes
import functools
import hashlib
import logging
import os
import re
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Protocol

import llvmlite
from llvmlite import binding, ir

from zlb import kernels
from zlb.kernels.targets.native import host, machine_for
from zlb.kernels.targets.target import Target
from zlb.log_once import log_once

log = logging.getLogger(__name__)

DIRECTORY_VARIABLE = "ZLB_KERNEL_DIR"
EXIT_WAIT_S = 30
"""Longer than any compilation. In a forked child, the thread that holds the lock does not exist."""
_CHECKSUM_BYTES = 32

_compiling = threading.Lock()
"""Held while a loop is compiled or loaded: LLVM is used by one thread at a time."""
_loaded: dict[Spec, Loop] = {}


class Spec(Protocol):
    """A hashable description of a loop, such as `search_loop.LoopSpec`. Its `repr` has all that the code depends on."""

    @property
    def name(self) -> str:
        """What messages and files call the loop."""

    @property
    def variant(self) -> Target: ...

    def build(self) -> ir.Module | str:
        """Return an LLVM module with the function `search`."""


class Loop:
    """A compiled search loop. Several threads may call it at the same time, without the interpreter lock."""

    def __init__(self, code: bytes, variant: Target) -> None:
        self._engine = binding.create_mcjit_compiler(binding.parse_assembly(""), machine_for(variant))
        self._engine.add_object_file(binding.ObjectFileRef.from_data(code))
        self._engine.finalize_object()
        self.address: int = self._engine.get_function_address("search")
        self.call: Callable[[int], int] = ctypes.CFUNCTYPE(ctypes.c_int64, ctypes.c_void_p)(self.address)
        """Call the loop with the address of its arguments (for example `search_loop.FRAME`)."""


@atexit.register
@functools.cache
def await_compiler() -> None:
    """A search may end while another slot still compiles. The process would crash if it destroyed LLVM under that.

    It waits only once, because another handler that calls it may then keep the compiler from ever finishing.
    """
    if _compiling.acquire(timeout=EXIT_WAIT_S):
        _compiling.release()


def load(spec: Spec) -> Loop:
    """Return the loop for `spec`: from memory, from its file, or newly compiled."""
    loop = _loaded.get(spec)
    if loop is None:
        with _compiling:
            loop = _loaded.get(spec)
            if loop is None:
                loop = _loaded[spec] = Loop(_load_code(spec), spec.variant)
    return loop


def load_once(spec: Spec) -> Loop | None:
    """Return a loop that is not kept in memory, because users make any number of its kind.

    Return None if it calls one of the C compiler's functions for 128-bit integers, such as `__udivti3`. Nothing
    provides those, so the process would crash.
    """
    with _compiling:
        code = _load_code(spec)
        return None if re.search(rb"__[a-z]+ti(\d|df)?\0", code) else Loop(code, spec.variant)


def contains(spec: Spec) -> bool:
    """Return whether the loop for `spec` is in memory or has a file."""
    return spec in _loaded or os.path.exists(_locate_file(spec))  # False also if the directory is unreadable


def directory() -> Path:
    """Return where compiled code is kept: `ZLB_KERNEL_DIR`, or a directory in the user's cache."""
    if chosen := os.environ.get(DIRECTORY_VARIABLE):
        return Path(chosen)
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "zlb" / "kernels"


def locate_file(name: str, target: Target, made_from: str, suffix: str) -> Path:
    """Return the file for some code. `made_from` has all that it depends on, apart from zlb's own source."""
    return directory() / f"{name}-{target.name}-{fingerprint(made_from)}.{suffix}"


def load_file(file: Path, make: Callable[[], bytes]) -> bytes:
    """Return the code in a file. If that is missing or damaged, `make` the code and write it."""
    try:
        content = file.read_bytes()
    except OSError:
        content = b""
    checksum, code = content[:_CHECKSUM_BYTES], content[_CHECKSUM_BYTES:]
    if code and checksum == hashlib.sha256(code).digest():
        return code
    started = time.perf_counter()
    code = make()
    log.debug("compiled in %.2f s", time.perf_counter() - started)
    write_file(file, hashlib.sha256(code).digest() + code)
    return code


def _locate_file(spec: Spec) -> Path:
    # `repr(spec)` is the same in every process. If it names no CPU, the code is for this machine's.
    made_for = repr(spec) + ("" if spec.variant.cpu else repr(host()))
    return locate_file(spec.name, spec.variant, made_for, "o")


def _load_code(spec: Spec) -> bytes:
    def compile_with_notice() -> bytes:
        notice = f"compiling {spec.name} (only the first time)"
        if not log_once(notice, level=logging.INFO, logger=__name__):
            log.debug("%s", notice)
        log.debug("... as %s", spec)
        return compile_loop(spec)

    return load_file(_locate_file(spec), compile_with_notice)


def compile_loop(spec: Spec) -> bytes:
    """Compile the loop for `spec`. Return its object code."""
    module = binding.parse_assembly(str(spec.build()))
    return machine_for(spec.variant).emit_object(module)


def write_file(file: Path, content: bytes) -> None:
    """Write a file atomically. If that fails, log a warning: the cache works without it, only slower."""
    draft = file.with_name(f"{file.name}.{os.getpid()}.tmp")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        draft.write_bytes(content)
        draft.replace(file)
    except OSError as error:
        with suppress(OSError):
            draft.unlink(missing_ok=True)
        log_once(f"cannot keep compiled code in {file.parent}: {error.strerror}", logger=__name__)


def fingerprint(what: str) -> str:
    """Return a hash of `what`, the source code that emits loops, and the version of LLVM, as 20 hexadecimal digits."""
    return hashlib.sha256((what + _describe_compiler()).encode()).hexdigest()[:20]


@cache
def _describe_compiler() -> str:
    return (
        SOURCE_DIGEST + llvmlite.__version__ + repr(binding.llvm_version_info) + binding.get_default_triple()
    )


def digest_sources(package: Path) -> str:
    """Return a hash of all Python files under `package`. A list of the relevant ones would go stale."""
    digest = hashlib.sha256()
    for file in sorted(package.rglob("[!.]*.py")):
        digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()


SOURCE_DIGEST = digest_sources(Path(kernels.__file__).parent)
"""Read at import, together with the generator: an upgrade may replace the files while a peer runs."""
