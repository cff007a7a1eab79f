"""Makes one test module look like the whole program to zlb.

A test that opens a `Grid` is a user's program. zlb sends a program's packages whole to each worker on a peer, and
records each of its imported modules in a checkpoint. After pytest's collection that is the entire test suite, which
takes longer than most tests themselves. So does a checkpoint's look at each file of the libraries that tests import.

A test module's variables belong to that program too. So it must not import zlb's `import_records` object by name:
through the loaders in it, zlb would walk all of pytest's collected tests, which takes minutes.
"""

import ast
import os
import sys
import sysconfig
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from zlb.software.packages.fingerprints import take_fingerprint

PACKAGES = "tests", "bench", "docs"
TESTS_WITH_CALLS = tuple(
    f"tests.{folder}."
    for folder in (
        "api",
        "calls",
        "commands",
        "jobs",
        "maps",
        "membership",
        "progress",
        "store",
        "web",
        "workspace",
    )
)


def is_in_suite(module: str) -> bool:
    return module.partition(".")[0] in PACKAGES and module in sys.modules


@cache
def list_imports(path: str) -> list[str]:
    """Return every name that an import statement of the file may load as a module."""
    names = []
    for node in ast.walk(ast.parse(Path(path).read_bytes())):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return names


def find_needed(*modules: str) -> set[str]:
    """Return these modules, their packages, and what they import from the suite, directly or not."""
    needed, pending = set(), set(modules)
    while pending:
        name = pending.pop()
        needed.add(name)
        pending.add(name.rpartition(".")[0])
        if is_in_suite(name) and getattr(sys.modules[name], "__file__", None):
            pending.update(list_imports(sys.modules[name].__file__))
        pending -= needed
    return set(filter(is_in_suite, needed))


recall_fingerprint = cache(take_fingerprint)
SITE_PACKAGES = os.path.realpath(sysconfig.get_path("purelib"))


def reuse_fingerprint(metadata: str) -> str:
    """Tests that change a package have installed it elsewhere."""
    if metadata.startswith(SITE_PACKAGES):
        return recall_fingerprint(metadata)
    return take_fingerprint(metadata)


@pytest.fixture(scope="module", autouse=True)
def hide_other_tests(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    if not request.module.__name__.startswith(TESTS_WITH_CALLS):
        yield
        return
    from zlb.calls.exchange import pickling

    # The shared fixtures start processes by pickling a function of `module_process`.
    needed = find_needed(request.module.__name__, "tests.support.module_process")
    empty = str(tmp_path_factory.mktemp("package"))
    with pytest.MonkeyPatch.context() as patch:
        for name in set(filter(is_in_suite, list(sys.modules))) - needed:
            patch.delitem(sys.modules, name)
        for name in needed.intersection(PACKAGES):
            # zlb sends the imported modules and the files in this directory. Imports use `__path__`, which stays.
            patch.setattr(sys.modules[name].__spec__, "submodule_search_locations", [empty])
        patch.setattr("zlb.maps.checkpoint.watched_inputs.take_fingerprint", reuse_fingerprint)
        pickling._list_own_modules.cache_clear()  # it would notice only another number of modules
        yield
