"""On real NFS, `desk` has looked at a file, `lab` changes it, and zlb on `desk` must notice."""

import pytest

from tests.support.second_kernel import SecondKernel, needs_second_kernel

pytestmark = [pytest.mark.nightly, pytest.mark.slow, pytest.mark.timeout(1800), needs_second_kernel]

SIZES = """
import os, sys
from zlb.drivers.system.fresh_status import fresh_stat

def find_size(path):
    try:
        return eval(sys.argv[1])(path).st_size
    except FileNotFoundError:
        return "-"

print(*map(find_size, ["rewritten/a", "replaced/a", "moved/a", "removed/a", "made/a", "deep/b/c/a", "gone/b/a", "fifo"]))
"""


def test_fresh_status_shows_every_kind_of_change(tmp_path):
    (tmp_path / "sizes.py").write_text(SIZES)
    script = """
        serve_nfs desk lab
        on lab 'mkdir -p rewritten replaced moved removed made deep gone/b; mkfifo fifo
            for folder in re* moved gone/b; do echo > $folder/a; done'
        on desk 'python "$SHARED/sizes.py" os.stat'
        on lab 'mv replaced/{a,b}; mv moved/{a,b}; rm -r removed/a gone/b; mkdir -p deep/b/c
            for folder in rewritten replaced made deep/b/c; do echo 1 > $folder/a; done'
        on desk 'python "$SHARED/sizes.py" os.stat; python "$SHARED/sizes.py" fresh_stat'
    """
    before, cached, fresh = SecondKernel(tmp_path).run(script).splitlines()
    assert before == cached == "1 1 1 1 - - 1 0"
    assert fresh == "2 2 - - 2 2 - 0"
