"""Child processes of programs that tools such as PyInstaller have packaged: there is no Python, only the program.

What zlb starts as `python -P …` begins with the program then, and gets here when that imports zlb.
"""

import os
import runpy
import sys


def become_child() -> None:
    """Run the module that this process was started for, and end; return if it is the program itself."""
    if sys.argv[1:2] not in (["-P"], ["-Pu"]):
        return
    del sys.argv[: 3 if sys.argv[2] == "-m" else 2]
    name = sys.argv[0]
    runpy.run_module(
        "zlb.calls.worker.start" if os.sep in name else name, run_name="__main__", alter_sys=True
    )
    sys.exit()
