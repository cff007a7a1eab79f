"""Whether a byte of a file is in memory."""

import sys
from tempfile import TemporaryFile

import pytest

from zlb.drivers.system.page_cache import is_page_cached


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: only Linux can tell")
def test_only_existing_bytes_are_cached():
    with TemporaryFile(buffering=0) as file:
        file.write(b"ab")
        file.seek(0)
        assert not any(is_page_cached(file.fileno(), offset) for offset in (-1, 2, 2**32))
        assert file.tell() == 0
