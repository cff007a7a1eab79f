"""An invitation is a password: other users of the machine do not read it in our command line."""

import subprocess
import sys
from pathlib import Path

import pytest

SHOW = """
import sys
from pathlib import Path
from zlb.drivers.system.this_process import hide_argument
hide_argument(sys.argv[1])
print(Path("/proc/self/cmdline").read_text().replace("\\0", " "))
"""


@pytest.mark.skipif(not Path("/proc/self/cmdline").exists(), reason="only Linux shows them there")
def test_a_hidden_argument_is_not_shown_to_others() -> None:
    shown = subprocess.check_output([sys.executable, "-c", SHOW, "zlb1:secret", "--name", "otter"], text=True)
    assert "secret" not in shown and "--name otter" in shown
