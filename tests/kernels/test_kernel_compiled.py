"""Compiled code is kept on disk: found again, not trusted when damaged, not needed; and the way that is asked for."""

import functools
import hashlib
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

from zlb.kernels.hashes.kernel import SHA1, SHA256, SHA256D, HashKernel
from zlb.kernels.interface import KernelError
from zlb.kernels.targets import compile_cache, native

pytestmark = pytest.mark.slow  # each way through the CPU is compiled

# More than hashlib is given.
PARAMS: dict[str, object] = {"encoding": "u64be", "difficulty": 5}
NUMBERS = range(1000, 12_000)
HITS = [n for n in NUMBERS if hashlib.sha256(n.to_bytes(8, "big")).digest()[-1] % 32 == 0]
PROGRAM = """
import logging, sys
import numpy as np
from zlb.kernels.hashes.kernel import SHA256
logging.basicConfig(level=logging.DEBUG, stream=sys.stderr, format="%(levelname)s %(message)s")
found = SHA256.prepare({"encoding": "u64be", "difficulty": 5}).search(1000, 12000, np.zeros(1, np.uint8), 1000)
print(*(hit.n for hit in found.hits))
print(*(name for name in ("numba", "llvmlite") if name in sys.modules))
"""
WAYS = [path.name for path in native.list_supported()]
TWO_WAYS = pytest.mark.skipif(
    len(native.choose_for_trials(sha256=True)) < 2,
    reason="not applicable: this CPU has but one way, which nothing is remembered of",
)


compile_once = functools.cache(compile_cache.compile_loop)
"""For tests of what becomes of code: making it takes half a second."""


@pytest.fixture
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty cache, in a process that is as good as new."""
    monkeypatch.setattr(compile_cache, "compile_loop", compile_once)
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path / "cache"))
    monkeypatch.delenv(native.VARIABLE, raising=False)
    monkeypatch.delenv("NUMBA_DISABLE_JIT", raising=False)
    forget(monkeypatch)
    return tmp_path / "cache"


@pytest.fixture
def records(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    with caplog.at_level(logging.DEBUG, logger="zlb.kernels"):
        yield caplog


def forget(monkeypatch: pytest.MonkeyPatch) -> None:
    """Forget what this process has loaded, as the next one would."""
    monkeypatch.setattr(compile_cache, "_loaded", {})


def search(kernel: HashKernel = SHA256) -> list[int]:
    found = kernel.prepare(PARAMS).search(NUMBERS.start, NUMBERS.stop, np.zeros(1, np.uint8), 1000)
    return [hit.n for hit in found.hits]


def process(cache: Path, **environment: str) -> subprocess.Popen[str]:
    inherited = {
        name: text for name, text in os.environ.items() if name not in (native.VARIABLE, "NUMBA_DISABLE_JIT")
    }
    return subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        env={**inherited, compile_cache.DIRECTORY_VARIABLE: str(cache), **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def finished(started: subprocess.Popen[str]) -> tuple[list[int], list[str], str]:
    """What a process found, which libraries it has imported, and what it logged."""
    out, log = started.communicate(timeout=100)
    assert started.returncode == 0, log
    hits, modules = out.split("\n")[:2]
    return [int(n) for n in hits.split()], modules.split(), log


def compiling(log: str) -> int:
    return log.count("compiling")


def files(cache: Path, pattern: str) -> list[Path]:
    return sorted(cache.glob(pattern))


# --- between processes ---------------------------------------------------------------------------------------------


def test_a_second_process_compiles_nothing(tmp_path: Path) -> None:
    hits, modules, log = finished(process(tmp_path))
    assert hits == HITS
    assert modules == ["llvmlite"]
    assert compiling(log)
    kept = {file: file.stat().st_mtime_ns for file in files(tmp_path, "*")}
    hits, modules, log = finished(process(tmp_path))
    assert hits == HITS
    assert modules == ["llvmlite"]
    assert not compiling(log)
    assert {file: file.stat().st_mtime_ns for file in files(tmp_path, "*")} == kept


def test_processes_that_start_at_once_do_not_disturb_each_other(tmp_path: Path) -> None:
    started = [process(tmp_path) for _ in range(2)]
    assert [finished(each)[0] for each in started] == [HITS] * 2
    assert files(tmp_path, "*.o")
    assert not files(tmp_path, "*.tmp")
    assert not compiling(finished(process(tmp_path))[2])


def test_hashlib_needs_neither_a_compiler_nor_a_cache(tmp_path: Path) -> None:
    for environment in ({"ZLB_SIMD": "hashlib"}, {"NUMBA_DISABLE_JIT": "1"}):
        hits, modules, log = finished(process(tmp_path / "cache", **environment))
        assert hits == HITS
        assert "numba" not in modules
        assert not log
        assert not (tmp_path / "cache").exists()


def test_describing_and_checking_a_puzzle_imports_no_compiler() -> None:
    program = """
import sys
from zlb.kernels.hashes.kernel import SHA256D
from zlb.kernels.hashes.bitcoin import header_params
check = SHA256D.checker({"difficulty": 4})
SHA256D.validate({"difficulty": 4}, [(0, 5)])
print([name for name in ("numba", "llvmlite", "numpy") if name in sys.modules], any(map(check, range(200))))
"""
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=True
    )
    assert run.stdout == "[] True\n"


# --- files ---------------------------------------------------------------------------------------------------------


def flipped(content: bytes, at: int) -> bytes:
    return content[:at] + bytes([content[at] ^ 4]) + content[at + 1 :]


@pytest.mark.parametrize(
    "damage",
    [
        lambda content: b"",
        lambda content: content[:10],
        lambda content: content[:32],
        lambda content: content[:-1],
        lambda content: content[: len(content) // 2],
        lambda content: content + b"\0",
        lambda content: flipped(content, 0),
        lambda content: flipped(content, 31),
        lambda content: flipped(content, 32),
        lambda content: flipped(content, len(content) // 2),
        lambda content: flipped(content, len(content) - 1),
        lambda content: bytes(len(content)),
    ],
)
def test_damaged_code_is_compiled_anew(
    cache: Path,
    records: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    damage: Callable[[bytes], bytes],
) -> None:
    monkeypatch.setenv(native.VARIABLE, WAYS[0])
    assert search() == HITS
    (file,) = files(cache, "*.o")
    sound = file.read_bytes()
    forget(monkeypatch)
    records.clear()
    assert search() == HITS
    assert not compiling(records.text)
    file.write_bytes(damage(sound))
    forget(monkeypatch)
    assert search() == HITS
    assert compiling(records.text) == 1
    content = file.read_bytes()
    assert content[:32] == hashlib.sha256(content[32:]).digest()
    assert files(cache, "*") == [file]


@pytest.mark.parametrize(
    "way",
    [
        WAYS[0],
        pytest.param(None, marks=TWO_WAYS),
    ],
)
def test_a_cache_that_cannot_be_written_is_one_warning(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    records: pytest.LogCaptureFixture,
    cache: Path,
    way: str | None,
) -> None:
    if way:
        monkeypatch.setenv(native.VARIABLE, way)
    # A file is in the way, which also stops root.
    (tmp_path / "file").write_text("")
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path / "file" / "cache"))
    assert search() == HITS
    warnings = [record for record in records.records if record.levelno >= logging.WARNING]
    assert len(warnings) == 1
    assert "\n" not in warnings[0].getMessage()


def test_code_that_can_be_neither_read_nor_replaced_is_done_without(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    obstruct(cache, monkeypatch)
    assert search() == HITS


def test_a_draft_that_cannot_be_put_in_place_is_removed(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    obstruct(cache, monkeypatch)
    search()
    assert not files(cache, "*.tmp")


def obstruct(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Have a folder where code should be."""
    monkeypatch.setenv(native.VARIABLE, WAYS[0])
    assert search() == HITS
    (file,) = files(cache, "*")
    file.unlink()
    (file / "inside").mkdir(parents=True)
    forget(monkeypatch)


@pytest.mark.slow
def test_a_process_does_not_exit_under_a_running_compilation() -> None:
    program = """
import threading, time
from zlb.kernels.targets import compile_cache

def compile_slowly():
    with compile_cache._compiling:
        has_begun.set()
        time.sleep(0.5)
        print("compiled", flush=True)

has_begun = threading.Event()
threading.Thread(target=compile_slowly, daemon=True).start()
has_begun.wait()
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "compiled\n"


def test_threads_compile_a_loop_once(
    cache: Path, records: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(native.VARIABLE, WAYS[0])
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda _: search(), range(8))) == [HITS] * 8
    assert compiling(records.text) == 1


def test_the_cache_is_among_the_users_caches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(compile_cache.DIRECTORY_VARIABLE)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    assert compile_cache.directory() == tmp_path / "zlb" / "kernels"
    monkeypatch.delenv("XDG_CACHE_HOME")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert compile_cache.directory() == tmp_path / ".cache" / "zlb" / "kernels"


# --- ways through the CPU ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kernel", "way"),
    [*((SHA256, way) for way in WAYS), (SHA256D, WAYS[0])],
    ids=lambda value: getattr(value, "name", value),
)
def test_the_way_asked_for_is_gone(
    cache: Path, monkeypatch: pytest.MonkeyPatch, way: str, kernel: HashKernel
) -> None:
    monkeypatch.setenv(native.VARIABLE, way)
    check = kernel.checker(PARAMS)
    assert search(kernel) == [n for n in NUMBERS if check(n)]
    (file,) = files(cache, "*")
    assert file.name.startswith(f"{kernel.name}-{way}-")


@pytest.mark.parametrize("way", [*WAYS, native.NUMBA])
def test_sha1_goes_another_way_than_those_for_sha256(
    cache: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setenv(native.VARIABLE, way)
    check = SHA1.checker(PARAMS)
    assert search(SHA1) == [n for n in NUMBERS if check(n)]
    (file,) = files(cache, "*")
    sha256_only = way == native.NUMBA or native.VARIANTS[way].sha
    taken = native.choose_for_trials(sha256=False)[0].name if sha256_only else way
    assert file.name.startswith(f"sha1-{taken}-")


@pytest.mark.parametrize("way", ["AVX2", "nonsense", "avx2 ", "sse2,avx2", "0", "x" * 5000, "a\nb", "é"])
def test_a_way_that_there_is_not_is_refused_in_one_line(monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    monkeypatch.setenv(native.VARIABLE, way)
    with pytest.raises(KernelError) as refusal:
        SHA256.prepare(PARAMS)
    text = str(refusal.value)
    assert text.startswith("ZLB_SIMD must be one of avx512, avx2, ")
    assert text.isascii() and text.isprintable()
    assert len(text) < 200


@pytest.mark.parametrize("kernel", [SHA1, SHA256, SHA256D], ids=lambda kernel: kernel.name)
def test_a_way_this_cpu_cannot_go_is_refused_in_one_line(
    monkeypatch: pytest.MonkeyPatch, kernel: HashKernel
) -> None:
    monkeypatch.setattr(native, "list_supported", lambda: (native.VARIANTS["generic"],))
    monkeypatch.setenv(native.VARIABLE, "avx512")
    with pytest.raises(
        KernelError, match=r"^ZLB_SIMD=avx512 is not supported by this CPU; it supports generic$"
    ):
        kernel.prepare(PARAMS)


@pytest.mark.parametrize("way", ["", *WAYS])
def test_numba_told_not_to_compile_means_hashlib_unless_a_way_is_asked_for(
    cache: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    monkeypatch.setenv(native.VARIABLE, way)
    assert search() == HITS
    assert [file.name.split("-")[1] for file in files(cache, "*")] == ([way] if way else [])


@pytest.mark.parametrize("value", ["", "0"])
def test_numba_told_to_compile_is_no_reason_for_hashlib(
    cache: Path, monkeypatch: pytest.MonkeyPatch, value: str
) -> None:
    monkeypatch.setenv("NUMBA_DISABLE_JIT", value)
    assert search() == HITS
    assert files(cache, "*.o")


def test_every_source_file_is_part_of_the_cache_key(root, tmp_path):
    copy = shutil.copytree(root / "zlb" / "kernels", tmp_path / "copy")
    digests = [compile_cache.digest_sources(copy)]
    assert digests == [compile_cache.SOURCE_DIGEST]
    for file in copy.rglob("*.py"):
        file.write_bytes(file.read_bytes() + b"#")
        digests.append(compile_cache.digest_sources(copy))
    assert len(set(digests)) == len(digests) > 20


@pytest.mark.parametrize(
    ("system", "machine", "features", "variants"),
    [
        ("linux", "aarch64", {"neon": True, "sha2": True}, ["armsha", "generic"]),
        ("linux", "aarch64", {"neon": True, "crypto": True}, ["armsha", "generic"]),
        ("linux", "aarch64", {"neon": True, "sha2": False}, ["generic"]),
        ("darwin", "arm64", {}, ["armsha", "generic"]),
        ("darwin", "x86_64", {"sse2": True}, ["sse2", "generic"]),
    ],
)
def test_arm_sha_instructions_are_detected(system, machine, features, variants, monkeypatch):
    monkeypatch.setattr("llvmlite.binding.get_host_cpu_features", lambda: features)
    monkeypatch.setattr("sys.platform", system)
    monkeypatch.setattr("platform.machine", lambda: machine)
    assert [variant.name for variant in native.list_supported.__wrapped__()] == variants


@pytest.mark.parametrize("command", ["bench", "submit --local 1 -d 20"])
def test_commands_refuse_an_unsupported_variant_in_one_line(command, tmp_path):
    missing = next(name for name in native.VARIANTS if name not in WAYS)
    arguments = [sys.executable, "-m", "zlb", *command.split(), "--state-dir", tmp_path]
    ended = subprocess.run(
        arguments, env=os.environ | {"ZLB_SIMD": missing}, capture_output=True, text=True, check=False
    )
    (line,) = ended.stderr.splitlines()
    assert ended.returncode
    assert f": ZLB_SIMD={missing} is not supported by this CPU" in line
