"""Kernels are found by entry point, and every way of not finding one is told apart."""

import pickle
import re
from importlib.metadata import EntryPoint, EntryPoints
from pathlib import Path

import numpy as np
import pytest

import zlb.kernels
from zlb.kernels import KernelError, UnknownKernel, kernel_names, load_kernel
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.kernel import SHA256, SHA256D


def install(monkeypatch: pytest.MonkeyPatch, **kernels: str) -> None:
    entries = [
        EntryPoint(name, value, zlb.kernels.GROUP)
        for name, values in kernels.items()
        for value in values.split()
    ]
    monkeypatch.setattr(zlb.kernels, "_find_entry_points", lambda: EntryPoints(entries))


def test_the_project_installs_its_own() -> None:
    assert {"sha256", "sha256d"} <= set(kernel_names())
    assert load_kernel("sha256") is SHA256
    assert load_kernel("sha256d") is SHA256D


def test_a_kernel_is_called_by_its_name() -> None:
    for name in zlb.kernels.OWN:
        assert load_kernel(name).name == name


def test_unknown_names_are_told_with_the_known(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, b="some.module:B", a="some.module:A")
    with pytest.raises(UnknownKernel, match=r"'crc32'; installed kernels: a, b, .*sha256, ") as refusal:
        load_kernel("crc32")
    assert (refusal.value.name, refusal.value.known_names) == ("crc32", kernel_names())


def test_no_package_can_take_a_name_of_the_project(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, sha256="zlb.kernels.hashes.kernel:SHA256D")
    assert load_kernel("sha256") is SHA256


def test_hostile_names_stay_one_short_line() -> None:
    with pytest.raises(UnknownKernel) as refusal:
        load_kernel("\n\x1b" * 1000)
    assert str(refusal.value).isprintable()
    assert len(str(refusal.value)) < 500


@pytest.mark.parametrize("value", ["zlb.kernels.no_such_module:K", "zlb.kernels.hashes.kernel:NoSuchKernel"])
def test_broken_packages_are_told(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    install(monkeypatch, k=value)
    with pytest.raises(KernelError, match="cannot be loaded"):
        load_kernel("k")


def test_a_kernel_whose_module_fails_is_told(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "failing_kernel.py").write_text("1 / 0")
    monkeypatch.syspath_prepend(tmp_path)
    install(monkeypatch, k="failing_kernel:K")
    with pytest.raises(KernelError, match="cannot be loaded: ZeroDivisionError"):
        load_kernel("k")


def test_two_packages_cannot_share_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, k="zlb.kernels.hashes.kernel:SHA256 zlb.kernels.hashes.kernel:SHA256D")
    with pytest.raises(KernelError, match="more than once"):
        load_kernel("k")


def test_a_package_seen_twice_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, k="zlb.kernels.hashes.kernel:SHA256 zlb.kernels.hashes.kernel:SHA256")
    assert load_kernel("k") is SHA256


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("name", HASHES)
def test_compiled_code_of_every_registered_hash_agrees_with_its_reference(name, monkeypatch):
    monkeypatch.setenv("ZLB_SIMD", "generic")
    kernel, params = load_kernel(name), {"difficulty": 2}
    check = kernel.checker(params)
    hits = kernel.prepare(params).search(100, 160, np.zeros(1, np.uint8), 100).hits
    assert list(hits) == [(n, digest) for n in range(100, 160) if (digest := check(n))]
    assert 8 * len(hits[0].digest) == load_kernel(name).algorithm.digest_bits


def test_a_pickled_kernel_names_the_modules_that_other_releases_have() -> None:
    named = re.findall(rb"zlb[\w.]+", pickle.dumps(load_kernel("sha256"), protocol=0))
    assert set(named) == {b"zlb.kernels.hashes.kernel", b"zlb.kernels.hashes.puzzle"}
