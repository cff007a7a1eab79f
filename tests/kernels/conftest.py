"""A GPU for users' kernels: a real one, or else the stand-in driver."""

import os
from contextlib import closing
from unittest.mock import patch

import pytest

from tests.modes.kernels import gpus
from tests.support.cuda import StandIn, find_lack, find_real_gpu


@pytest.fixture(scope="module")
def device(tmp_path_factory, kernel_dir):
    if lack := find_lack():
        pytest.skip(f"needs {lack}")
    variables = {}
    if find_real_gpu() is None:
        variables = StandIn(tmp_path_factory.mktemp("cuda"), kernel_dir / "stand-in").variables
    with patch.dict(os.environ, variables), closing(gpus.open_device()) as device:
        yield device
