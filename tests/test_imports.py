"""No import cycle exists between files. Imports inside functions and under `TYPE_CHECKING` count too."""

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest


def list_imports(source: str, modules: dict[str, str]) -> Iterator[str]:
    """Yield the imported modules. Ruff forbids relative imports."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            for alias in node.names:
                submodule = f"{node.module}.{alias.name}"
                yield submodule if submodule in modules else node.module


def find_cycle(modules: dict[str, str]) -> str | None:
    graph = {name: list(list_imports(source, modules)) for name, source in modules.items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return " -> ".join(reversed(error.args[1]))
    return None


@pytest.mark.slow
def test_the_package_has_no_import_cycle(root: Path) -> None:
    modules = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path.read_text()
        for path in sorted((root / "zlb").rglob("*.py"))
    }
    assert "zlb.core" in modules
    assert find_cycle(modules) is None


@pytest.mark.parametrize(
    "source",
    ["import p.a", "from p import a", "def f():\n from p.a import x", "if TYPE_CHECKING:\n import p.a"],
)
def test_each_form_of_import_closes_a_cycle(source: str) -> None:
    assert find_cycle({"p.a": "import p.b", "p.b": source}) == "p.a -> p.b -> p.a"
    assert find_cycle({"p.a": "", "p.b": source}) is None
