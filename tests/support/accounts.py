"""A second account on this machine, for tests that run as root."""

import os
import sys

import pytest

NOBODY = 65534
needs_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux")
