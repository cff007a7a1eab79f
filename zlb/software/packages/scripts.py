"""The first line of an installed script, which names its environment. Workers import this too."""

import os
import re
import shlex

SHEBANG_BYTES_MAX = 127
"""Linux before 5.1 cuts a longer line."""
_HEAD_BYTES = 4096
_PYTHON_SHEBANG = re.compile(rb"#!/bin/sh\n'''exec' .*\n' '''\n|#!(?:/.*/)?python[\d.t]*\n")
"""The two forms that installers write, and that in a wheel."""


def is_python_script(path: str | os.PathLike[str]) -> bool:
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):
        return False
    with open(path, "rb") as file:
        return bool(_PYTHON_SHEBANG.match(file.read(_HEAD_BYTES)))


def replace_interpreter(script: bytes, python: str) -> bytes:
    found = _PYTHON_SHEBANG.match(script)
    if found is None:
        return script
    shebang = os.fsencode(f"#!{python}\n")
    if len(shebang) > SHEBANG_BYTES_MAX or len(shebang.split()) > 1:
        shebang = os.fsencode(f"#!/bin/sh\n'''exec' {shlex.quote(python)} \"$0\" \"$@\"\n' '''\n")
    return shebang + script[found.end() :]
