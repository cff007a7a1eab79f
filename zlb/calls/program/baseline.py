"""Finds out what the program's modules are like right after their import, by importing them in another process.

This process may have imported them long ago, and their source cannot tell what they computed then.

A local worker cannot do this import: it may be busy, its initializer has run, and `submit` must know at once what to
pickle.
"""

from __future__ import annotations

import marshal
import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import CodeType

from zlb.calls.worker import fresh_import, start
from zlb.calls.worker.module_digests import ModuleSummary

IMPORT_S = 600
"""An import that takes longer is probably waiting for something that this process holds."""


def import_afresh(
    names: Sequence[str], sources: Mapping[str, bytes | CodeType], env: Mapping[str, str | None] | None = None
) -> dict[str, ModuleSummary | str]:
    """Return a summary of each module, or why there is none. `env` changes this process's variables."""
    if fresh_import.is_running:  # else each such process would start another
        raise RuntimeError("it runs calls while it is being imported")
    environment = {name: value for name, value in {**os.environ, **(env or {})}.items() if value is not None}
    try:
        with tempfile.TemporaryDirectory(prefix="zlb-import-") as folder:
            path = Path(folder, "modules")
            request = list(map(str, sys.path)), list(map(str, sys.argv)), list(names), dict(sources)
            path.write_bytes(marshal.dumps(request))
            command = [sys.executable, "-P", start.__file__, start.FRESH_IMPORT, str(path)]
            silent = subprocess.DEVNULL
            subprocess.run(
                command,
                stdin=silent,
                stdout=silent,
                stderr=silent,
                env=environment,
                timeout=IMPORT_S,
                check=True,
            )
            answer = pickle.loads(path.read_bytes())
    except (OSError, subprocess.SubprocessError, pickle.UnpicklingError) as error:
        return dict.fromkeys(names, f"the process failed with {type(error).__name__}")
    return {name: answer.get(name, "it is not in sys.modules afterwards") for name in names}
