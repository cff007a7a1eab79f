"""Where each command starts: finds out which one was called, and lets an early Ctrl-C end it without a traceback."""

# First of all, as the other modules take some tenths of a second to load.
# Each command then handles signals in its own way.
from signal import SIG_DFL, SIG_IGN, SIGINT, getsignal, signal

if getsignal(SIGINT) is not SIG_IGN:
    signal(SIGINT, SIG_DFL)

import atexit
import gc
import os
import sys
from importlib import import_module

from zlb.calls.program.common.import_hooks import FastImports

PROGRAM_VARIABLE = "_ZLB_PROGRAM"
"""Set by the scripts in bin/ to how they were called: Python itself only sees its own module."""
GARBAGE_AFTER = 50_000
"""Objects made until Python looks for garbage. Modules make many and hardly any garbage, so its usual 700 cost a short
command 25 ms."""
MODULES = {
    "zlb-submit": "zlb.cli.commands.submit",
    "zlb-peer": "zlb.cli.commands.peer",
    "zlb-tracker": "zlb.cli.commands.tracker",
    "zlb-sim": "zlb.cli.commands.sim",
    "zlb-gateway": "zlb.cli.commands.gateway",
    "zlb-agent": "zlb.cli.commands.agent",
}


def main() -> None:
    """Run the command that this process was called as; `zlb` for any other name, and for `python -m zlb`."""
    sys.argv[0] = os.environ.pop(PROGRAM_VARIABLE, sys.argv[0])
    gc.set_threshold(GARBAGE_AFTER, *gc.get_threshold()[1:])
    atexit.register(gc.freeze)  # the system takes everything back: Python need not look through it, for 30 ms
    from zlb.cli.output.terminal import protect_standard_streams

    protect_standard_streams()
    program = os.path.basename(sys.argv[0]).removesuffix(".exe")
    with FastImports():
        command = import_module(MODULES.get(program, "zlb.cli.main"))
    command.main()
