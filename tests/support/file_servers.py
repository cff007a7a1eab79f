"""A file server process, and helpers for copies."""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.support.processes import Process


@dataclass
class FileServerProcess:
    """`zlb files serve`, which can be killed and started again."""

    directory: Path
    endpoint: str
    _spawn: Callable[..., Process]
    process: Process | None = None

    def start(self, *options: str) -> None:
        where = "files", "serve", str(self.directory), "--listen", self.endpoint
        self.process = self._spawn(Process, "zlb.cli.main", *where, *options)
        self.process.wait_for("zlb://")

    def kill(self) -> None:
        assert self.process is not None
        self.process.end(signal.SIGKILL)

    @property
    def address(self) -> str:
        return self.endpoint.replace("tcp://", "zlb://")


def contents(top: Path) -> dict[str, bytes | None]:
    return {
        str(path.relative_to(top)): path.read_bytes() if path.is_file() else None for path in top.rglob("*")
    }


def interrupt(*_: object) -> None:
    raise KeyboardInterrupt


def write_files(top: Path, *names: str) -> None:
    """Create files that each hold their own name."""
    for name in names:
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(name)
