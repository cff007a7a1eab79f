"""The temporary folder that all workers of a test run share, for what is expensive to make."""

import os


def find_run_folder(tmp_path_factory):
    own = tmp_path_factory.getbasetemp()
    return own.parent if "PYTEST_XDIST_WORKER" in os.environ else own
