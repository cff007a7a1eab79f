"""One module for each command or group of commands.

`zlb.cli.main` imports only the module that was called. A command reports an expected failure by raising `ZlbError`,
which becomes one line and an exit code. Read `submit.py` first.
"""
