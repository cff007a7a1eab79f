"""`zlb run` in the test's own interpreter, and peers that count as other machines."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from click.testing import CliRunner

from tests.support.reused_rates import RUN_MODULE
from tests.support.skips import require_command
from zlb.cli.commands.run import run
from zlb.cli.options.command import log_lines


class RunEnd(NamedTuple):
    code: int
    out: str
    err: str
    """With the warnings."""

    @property
    def items(self) -> list[dict[str, Any]]:
        return [event for event in map(json.loads, self.out.splitlines()) if event["event"] == "item"]


def zlb_run(*words: str, stdin: bytes = b"") -> RunEnd:
    warnings: list[str] = []
    former = os.dup(0)
    try:
        with tempfile.TemporaryFile() as file, log_lines(warnings.append, warnings_only=True):
            file.write(stdin)
            file.seek(0)
            os.dup2(file.fileno(), 0)
            result = CliRunner().invoke(run, words, catch_exceptions=False)
    finally:
        os.dup2(former, 0)
        os.close(former)
    errors = "".join(f"{line}\n" for line in warnings) + result.stderr
    return RunEnd(result.exit_code, os.fsdecode(result.stdout_bytes), errors)


def split_line(line: str) -> tuple[list[str], bytes]:
    """Return the words and the stdin that bash makes of a line."""
    script = f"""show() {{ for word; do printf '%s\\0' "$word"; done >&2; cat; }}; show {line}"""
    shown = subprocess.run(["bash", "-c", script], input=b"", capture_output=True, check=True)
    return os.fsdecode(shown.stderr).split("\0")[:-1], shown.stdout


class OtherMachine(NamedTuple):
    node: str
    endpoint: str

    @property
    def option(self) -> tuple[str, str]:
        return "--peer", self.endpoint


@contextmanager
def start_machine(
    home: Path, state_dir: str, hidden: Path | None, **variables: str
) -> Iterator[OtherMachine]:
    """Start a peer with a host name and variables of its own. At the path `hidden` it has another, empty directory."""
    require_command("unshare", "-mu", "hostname")
    hide = f'mount -t tmpfs none "{hidden}"' if hidden else ":"
    prefix = "unshare", "-mu", "sh", "-ec", f'hostname "{home.name}"; {hide}; exec "$@"', "sh"
    options = "--slots", "1", "--nice", "0", "--listen", "tcp://127.0.0.1:*"
    own = {"HOME": str(home), "TMPDIR": str(home), "ZLB_STATE_DIR": state_dir, "XDG_STATE_HOME": ""}
    command = [*prefix, *RUN_MODULE, "zlb", "peer", *options]
    environment = os.environ | own | variables
    with subprocess.Popen(command, cwd=home, env=environment, stdout=subprocess.PIPE, text=True) as peer:
        try:
            assert peer.stdout is not None
            found = re.match(r"(\S+) listening on ([^\s,]+)", line := peer.stdout.readline())
            assert found is not None, line
            yield OtherMachine(*found.groups())
        finally:
            peer.kill()
