"""A program's own executor or Dask client may lead to workers of another release."""

import pytest

from tests.compat.releases import CURRENT, TOO_OLD, open_releases
from zlb import __version__

pytestmark = pytest.mark.slow


PROGRAM = """\
import sys, zlb
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
sys.path.insert(0, sys.argv[1])  # for the worker
with ProcessPoolExecutor(1, get_context("spawn")) as pool, zlb.Grid(engine=pool) as grid:
    print(grid.submit(abs, -1).exception())
    grid.search("sha256", range(10**6), difficulty=8).result()
"""


def test_workers_of_another_release_get_no_work_and_are_named(tmp_path_factory):
    with open_releases(tmp_path_factory) as releases:
        of_workers = releases.install(TOO_OLD).environment["PYTHONPATH"]
        answer = releases.install(CURRENT).python("-c", PROGRAM, of_workers)
    remedy = f"has zlb 0.14.0: install zlb {__version__} on every worker"
    assert remedy in answer.out
    assert answer.code == 1 and remedy in answer.err
