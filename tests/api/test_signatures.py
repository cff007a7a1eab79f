"""Editors, `help` and libraries that wrap functions read the signatures of all public names."""

import inspect
import pydoc
import subprocess
import sys
import typing
from collections.abc import Iterator
from functools import cached_property
from pkgutil import resolve_name

import pytest

import zlb
from docs.site.api_reference import ENTRY, REFERENCE

DOCUMENTED = [name for name, _, _ in ENTRY.findall((REFERENCE / "python-api.md").read_text(encoding="utf-8"))]
EXPORTED = [f"zlb.{name}" for name in zlb.__all__ if name != "__version__"]
RETURNED = [
    "zlb.api.pool_results.AsyncResult",
    "zlb.files.filesystem.ZlbFileSystem",
    "zlb.kernels.function_kernel.FunctionKernel",
    "zlb.maps.result_iterator.Results",
    "zlb.peer.listing.PeerInfo",
    "zlb.search.job.TaskJob",
]


def list_functions(public: object) -> Iterator[typing.Any]:
    """Yield a function itself, or the public methods and properties that a class has from zlb."""
    if not isinstance(public, type):
        yield public
        return
    for name, member in inspect.getmembers(public):
        if name.startswith("_") and not name.endswith("__"):
            continue
        if isinstance(member, property):
            member = member.fget
        elif isinstance(member, cached_property):
            member = member.func
        if callable(member) and str(getattr(member, "__module__", "")).startswith("zlb"):
            yield member


@pytest.mark.parametrize("name", sorted({*DOCUMENTED, *EXPORTED, *RETURNED}))
def test_public_name_has_signatures_type_hints_and_help(name):
    public = resolve_name(name)
    for function in list_functions(public):
        hints = typing.get_type_hints(function)
        if isinstance(function, type):
            continue
        parameters = inspect.signature(function).parameters.values()
        assert {one.name for one in parameters if one.annotation is not one.empty} <= hints.keys()
    assert name.rpartition(".")[2] in pydoc.render_doc(public)


@pytest.mark.slow
def test_annotation_imports_only_its_own_names_and_only_when_read():
    program = """
import inspect, pydoc, sys, zlb
assert "-> Future[Any]" in pydoc.render_doc(zlb.Grid)
assert "zlb.calls.future" not in sys.modules
assert inspect.signature(zlb.Grid.submit).return_annotation.__origin__ is zlb.Future
assert "zlb.feeds.feed" not in sys.modules
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
