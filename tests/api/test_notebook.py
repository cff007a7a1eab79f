"""Grids and jobs in a notebook, executed by Jupyter's own client."""

from pathlib import Path
from typing import Any

import pytest

nbclient = pytest.importorskip("nbclient")
nbformat = pytest.importorskip("nbformat")

CELLS = (
    "import zlb\ngrid = zlb.Grid(1)\ndef cube(x):\n    return x ** 3",
    "list(grid.map(cube, range(4)))",
    "grid",
    "job = grid.search('sleep', range(3), until='all', seconds=0.01)\njob",
    "job.result()",
    "%load_ext autoreload\n%autoreload 2\nimport sys\nfrom pathlib import Path\nsys.path.insert(0, 'DIRECTORY')\n"
    "file = Path('DIRECTORY', 'zlb_test_price.py')\n_ = file.write_text('def price(n):\\n    return n')",
    "import zlb_test_price\nlist(grid.map(zlb_test_price.price, [1]))",
    "_ = file.write_text('def price(n):\\n    return 100 * n')",
    "list(grid.map(zlb_test_price.price, [1]))",
)


@pytest.mark.slow
@pytest.mark.filterwarnings("default")
def test_functions_of_a_notebook_run_and_jobs_have_a_bar(
    state_dir: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)
    cells = [nbformat.v4.new_code_cell(cell.replace("DIRECTORY", str(tmp_path))) for cell in CELLS]
    notebook = nbformat.v4.new_notebook(cells=cells)
    nbclient.NotebookClient(notebook, timeout=60, kernel_name="python3").execute()

    def read(cell: int, kind: str) -> Any:
        (output,) = notebook.cells[cell].outputs
        return output["data"][kind]

    assert read(1, "text/plain") == "[0, 1, 8, 27]"
    assert "this machine" in read(2, "text/html")
    assert "<progress" in read(3, "text/html")
    assert read(4, "text/plain") == "[]"
    assert (read(6, "text/plain"), read(8, "text/plain")) == ("[1]", "[100]")
