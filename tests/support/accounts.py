"""A second account on this machine, for tests that run as root."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

NOBODY = 65534
needs_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux")


@contextmanager
def as_another_account() -> Iterator[None]:
    """Sockets and files that any thread of this process creates meanwhile belong to `NOBODY`."""
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)
