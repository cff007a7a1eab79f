"""Kills a Python process just before its nth write. A `.pth` file loads this, so zlb needs no hook.

`TRIPWIRE` is a JSON object. Writes count if they are below one of its `folders`, and while the file `armed` exists.
That file is removed by the kill, so only one process dies. With `in_child`, the victim is a process that this one
starts.
"""

import json
import os
import signal
import sqlite3
import sys

CHANGES = {"os.rename", "os.remove", "os.utime", "os.mkdir", "os.truncate", "os.rmdir", "os.link", "os.chmod"}
_installed_in = []
"""Python reads the `.pth` files of a virtual environment twice."""


def install():
    if "TRIPWIRE" not in os.environ or _installed_in == [os.getpid()]:
        return
    _installed_in[:] = [os.getpid()]
    wire = json.loads(os.environ.pop("TRIPWIRE"))
    if wire["in_child"]:
        os.environ["TRIPWIRE"] = json.dumps(wire | {"in_child": False})
        return

    def count_write(path):
        if isinstance(path, int) or not os.path.abspath(os.fsdecode(path)).startswith(tuple(wire["folders"])):
            return
        if not os.path.exists(wire["armed"]):
            return
        wire["write"] -= 1
        if wire["write"] == 0:
            os.remove(wire["armed"])
            os.kill(os.getpid(), signal.SIGKILL)

    def on_event(event, arguments):
        if event in CHANGES or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)):
            count_write(arguments[0])

    def connect(database, *arguments, **options):
        """SQLite's writes raise no audit event, so commits are counted."""
        connection = plain_connect(database, *arguments, **options)
        path = os.fsdecode(database).removeprefix("file:").removeprefix("//")
        connection.set_trace_callback(lambda statement: statement.startswith("COMMIT") and count_write(path))
        return connection

    plain_connect = sqlite3.connect
    sqlite3.connect = connect
    sys.addaudithook(on_event)
