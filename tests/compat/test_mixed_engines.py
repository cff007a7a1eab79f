"""A program's own executor or Dask client may lead to workers of another release."""

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_9, RELEASE_0_10, open_releases

pytestmark = pytest.mark.slow

PROGRAM = """\
import os, pathlib, sys, zlb
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
os.chdir(sys.argv[2])
pathlib.Path("table").write_bytes(bytes(200_000))
sys.path.insert(0, sys.argv[1])  # for the worker
with ProcessPoolExecutor(1, get_context("spawn")) as pool:
    worker_version = pool.submit(eval, "__import__('zlb').__version__").result()
    assert worker_version != zlb.__version__
    with zlb.Grid(engine=pool) as grid:
        print(grid.submit(abs, -1).result())
    with zlb.Grid(engine=pool, files="table") as grid:
        print(grid.submit(os.path.getsize, "table").result())
    if zlb.__version__ != "0.9.0":
        print(zlb.Grid(engine=pool, project=True).submit(abs, -1).exception())
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("submitting", "serving"), [(CURRENT, RELEASE_0_9), (RELEASE_0_9, CURRENT)])
def test_calls_run_on_workers_of_another_release(submitting, serving, tmp_path, tmp_path_factory):
    with open_releases(tmp_path_factory) as releases:
        of_workers = releases.install(serving).environment["PYTHONPATH"]
        answer = releases.install(submitting).python("-c", PROGRAM, of_workers, str(tmp_path))
    assert answer.out.startswith("1\n200000\n"), answer.err
    if submitting == CURRENT:
        assert answer.err.count("workers with a zlb before 0.10.0") == 1
        assert "cannot run a project: upgrade them" in answer.out


EDITING_PROGRAM = """\
import importlib, os, pathlib, sys, zlb
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
os.chdir(sys.argv[2])
sys.path[:0] = sys.argv[1:]
with ProcessPoolExecutor(1, get_context("spawn")) as pool:
    assert pool.submit(eval, "__import__('zlb').__version__").result() != zlb.__version__
    for rate in 1, 100:
        pathlib.Path("model.py").write_text(f"def read(): return {rate}")
        importlib.invalidate_caches()
        model = importlib.reload(importlib.import_module("model"))
        with zlb.Grid(engine=pool) as grid:
            print(grid.submit(model.read).result())
"""


@pytest.mark.nightly
@pytest.mark.parametrize(("submitting", "serving"), [(CURRENT, RELEASE_0_10), (RELEASE_0_10, CURRENT)])
def test_an_edit_reaches_workers_of_another_release(submitting, serving, tmp_path, tmp_path_factory):
    with open_releases(tmp_path_factory) as releases:
        of_workers = releases.install(serving).environment["PYTHONPATH"]
        answer = releases.install(submitting).python("-c", EDITING_PROGRAM, of_workers, str(tmp_path))
    assert answer.out == "1\n100\n", answer.err
