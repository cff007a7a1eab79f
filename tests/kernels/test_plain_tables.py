"""A large table of plain objects is copied without hooks, and keeps what it shares with other variables."""

import sys
from types import ModuleType

import pytest

from zlb.search.copies.kernel_pickler import KernelPickler
from zlb.search.copies.kernel_snapshots import take_snapshot

ROW = "class Row:\n    def __init__(self, n):\n        self.n, self.cells = n, [n] * 40\n"
ROWS = "ROWS = [Row(n) for n in range(1000)]\n"
SLOTS = ROW.replace("    def", "    __slots__ = 'n', 'cells'\n    def")
NAMED = "import collections\nRow = collections.namedtuple('Row', 'n')\n"
FROZEN = "import dataclasses\n@dataclasses.dataclass(frozen=True)\nclass Row:\n    n: int\n"


@pytest.mark.parametrize(
    ("setup", "expression", "is_table"),
    [
        (ROW + ROWS, "type(ROWS[5]) is Row, ROWS[5].cells, repr(ROWS[5]), repr(Row(1))[:13]", True),
        (SLOTS + ROWS, "type(ROWS[5]) is Row, ROWS[5].cells", True),
        (FROZEN + "ROWS = {Row(n): n for n in range(1000)}", "ROWS[Row(7)]", True),
        (ROW + ROWS + "Z = ROWS[5].cells", "ROWS[5].cells is Z", True),
        (ROW + ROWS + "ROWS[0].cells = ROWS", "ROWS[0].cells is ROWS", True),
        (NAMED + ROWS + "Z = ROWS[5]", "type(ROWS[5]) is Row, ROWS[5].n, ROWS[5] is Z, repr(Row(1))", True),
        (NAMED + ROWS + "Row.__getnewargs__ = lambda row: (0,)", "ROWS[5].n", False),
        (
            NAMED
            + "class Row(Row):\n    def __new__(cls, n):\n        return tuple.__new__(cls, [n + 1])\n"
            + ROWS,
            "ROWS[5].n",
            False,
        ),
        (ROW + ROWS + "ROWS[0].n = ROWS[1]\nROWS[1].n = ROWS[0]", "ROWS[0].n.n is ROWS[0]", True),
        (ROW + ROWS + "A = ROWS[5].cells", "ROWS[5].cells is A", False),
        (ROW + ROWS + "Row.shared = ROWS[5].cells", "ROWS[5].cells is ROWS[0].shared", False),
        (ROW + ROWS + "Z = vars(ROWS[5])", "vars(ROWS[5]) is Z", False),
        (ROW + "    def __getstate__(self):\n        return {}\n" + ROWS, "ROWS[5].n", False),
        (SLOTS + "class Other: pass\n" + ROWS + "ROWS[5].n = Other", "ROWS[5].n is Other", False),
        (ROW + ROWS + "ROWS[5].n = {'a', 'b'}", "sorted(ROWS[5].n)", False),
    ],
)
def test_the_copy_computes_what_the_original_does(monkeypatch, setup, expression, is_table):
    module = ModuleType("tables")
    monkeypatch.setitem(sys.modules, "tables", module)
    exec(f"import zlb\n{setup}\n@zlb.kernel\ndef puzzle(n):\n    return {expression}", vars(module))
    reduced = []
    reduce = KernelPickler.reducer_override
    monkeypatch.setattr(KernelPickler, "reducer_override", lambda *both: reduced.append(1) or reduce(*both))
    snapshot = take_snapshot(module.puzzle)
    assert snapshot.copy is not None, snapshot.uncopied
    assert snapshot.kernel(0) == snapshot.copy.load().kernel(0) == module.puzzle(0)
    assert snapshot.kernel.function.__globals__["ROWS"] is not module.ROWS
    assert (len(reduced) < 1000) == is_table
