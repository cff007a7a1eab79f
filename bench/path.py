"""How much code does a reader have to know? Counts the files and functions of zlb that one `zlb-submit` passes through.

The command runs in a process of its own, with a peer of its own, after a first run that compiled the kernel. Functions
that only run while a module is loaded are counted too; lambdas and comprehensions belong to the function around them.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping

import click
from support import common

JOB = ("--range", "0:2**32", "-d", "20", "--quiet")
FUNCTION = 0x01  # inspect.CO_OPTIMIZED: neither a module nor the body of a class
TRACED = """
import json, os, sys, threading
seen = set()
def look(frame, event, _argument):
    if event == "call":
        seen.add(frame.f_code)
threading.setprofile(look)
sys.setprofile(look)
from zlb.cli.commands import submit
sys.argv[0] = "zlb-submit"
try:
    submit.main()
except SystemExit:
    pass
sys.setprofile(None)
root = os.path.dirname(sys.modules["zlb"].__file__) + os.sep
codes = [code for code in seen if code.co_filename.startswith(root) and code.co_flags & 1]
names = {(code.co_filename[len(root):], code.co_qualname) for code in codes if not code.co_name.startswith("<")}
sys.stderr.write("\\n" + json.dumps(sorted(names)))
"""
"""Run by Python: the last line of stderr has each function, as a file and a name."""


def trace(environment: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return (file, function) of all that one `zlb-submit` calls."""
    command = [sys.executable, "-P", "-c", TRACED, *JOB]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return [(file, name) for file, name in json.loads(done.stderr.splitlines()[-1])]


@click.command(help=__doc__)
@common.options(rounds=1, seconds=0.0, of="Without effect: a count takes as long as the job.")
def main(rounds: int, seconds: float, save: bool) -> None:
    with tempfile.TemporaryDirectory() as directory:
        environment = {**os.environ, "ZLB_STATE_DIR": directory}
        for name in ("ZLB_PEERS", "ZLB_KERNEL_DIR"):
            environment.pop(name, None)
        trace(environment)
        counts = [trace(environment) for _ in range(rounds)]
    functions = max(counts, key=len)
    packages = Counter(file.rpartition("/")[0] or "." for file in {file for file, _ in functions})
    calls = Counter(file.rpartition("/")[0] or "." for file, _ in functions)
    rows = [(package, str(packages[package]), str(calls[package])) for package in sorted(packages)]
    total = {"files": len({file for file, _ in functions}), "functions": len(functions)}
    common.print_table(
        ("package", "files", "functions"), [*rows, ("all", str(total["files"]), str(total["functions"]))]
    )
    if save:
        common.record("path", {"job": JOB}, total)


if __name__ == "__main__":
    main()
