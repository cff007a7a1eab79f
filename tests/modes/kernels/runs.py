"""Generated kernels, whose oracle is plain Python. They are played in a child process, which may crash or hang."""

import json
import os
import select
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from tests.modes.kernels.long_texts import draw_long_text_kernel
from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from tests.modes.outcomes import Difference
from tests.modes.trial import Verdict

RATES, BROWSERS, GPU = "rates", "browsers", "gpu"
RATIO_STEPS = (10, 2, 1, 0.8)


@dataclass(frozen=True)
class KernelRun:
    """The kernel of a seed, without some of its statements."""

    seed: int
    omitted: tuple[int, ...] = ()
    servers = ()
    player = "tests.modes.kernels.player"

    def draw(self) -> DrawnKernel:
        return draw_kernel(self.seed, self.omitted)

    def is_valid(self) -> bool:
        return True

    def to_json(self) -> str:
        return json.dumps({"seed": self.seed, "omitted": self.omitted})

    @classmethod
    def from_json(cls, text: str) -> KernelRun:
        fields = json.loads(text)
        return cls(fields["seed"], tuple(fields.get("omitted", ())))

    def list_simplifications(self) -> Iterator[Callable[[KernelRun], KernelRun]]:
        for at in range(self.draw().statements):
            if at not in self.omitted:
                yield partial(_omit, at)


class RateRun(KernelRun):
    """A kernel whose rate is compared with Python's. That of every second seed has long texts."""

    player = "tests.modes.kernels.rates"

    def draw(self) -> DrawnKernel:
        return draw_long_text_kernel(self.seed, self.omitted) if self.seed % 2 else super().draw()

    def to_json(self) -> str:
        return json.dumps({"seed": self.seed, "omitted": self.omitted, RATES: True})


class BrowserRun(KernelRun):
    """A kernel that is searched as WebAssembly."""

    player = "tests.modes.kernels.browsers"

    def to_json(self) -> str:
        return json.dumps({"seed": self.seed, "omitted": self.omitted, BROWSERS: True})


class GpuRun(KernelRun):
    """A kernel that is searched on a GPU: a real one, or else the stand-in driver."""

    player = "tests.modes.kernels.gpus"

    def to_json(self) -> str:
        return json.dumps({"seed": self.seed, "omitted": self.omitted, GPU: True})


def _omit(at: int, run: KernelRun) -> KernelRun:
    return replace(run, omitted=(*run.omitted, at))


def judge(run: KernelRun, report: dict) -> Verdict:
    said = "\n".join(report["warnings"])
    if report["fault"] or "internal error" in said:
        drawn = run.draw()
        script = f"{drawn.source}\n# with the parameters {drawn.params}"
        return Verdict([Difference("kernels", None, report["fault"], said=said)], script=script)
    if isinstance(run, RateRun):
        return Verdict([], remark=_describe_ratio(report["ratio"]))
    if isinstance(run, BrowserRun) and said:
        return Verdict([], remark="not for browsers")
    if isinstance(run, GpuRun) and said:
        return Verdict([], remark=said)
    return Verdict(
        [], remark="partly computed by Python" if report["left"] > 0 else "compiled for every integer"
    )


def _describe_ratio(ratio: float | None) -> str:
    if ratio is None:
        return "raises too often to be timed"
    return f"at least {next(step for step in RATIO_STEPS if ratio >= step)} times a plain loop's rate"


@contextmanager
def open_kernel_player(
    checkout: Path, home: Path, patience_s: float, kind: type[KernelRun]
) -> Iterator[Callable[[KernelRun], Verdict]]:
    """Yield a function that plays a run of that kind, with the zlb of that checkout."""
    home.mkdir()
    (home / "zlb").symlink_to(checkout / "zlb")
    (home / "tests").symlink_to(Path(__file__).parents[2])
    variables = {"HOME": str(home), "TMPDIR": str(home), "PYTHONPATH": str(home), "PATH": os.environ["PATH"]}
    command = [sys.executable, "-P", "-c", f"from {kind.player} import main; main()"]
    players: list[subprocess.Popen] = []

    def stop() -> int:
        with players.pop() as player:
            player.kill()
        return player.returncode

    def play(run: KernelRun) -> Verdict:
        if not players:
            pipe = subprocess.PIPE
            players.append(subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, bufsize=0))
        players[0].stdin.write(f"{run.to_json()}\n".encode())
        line = b"\n"
        while line == b"\n":  # a sign of progress
            has_answered = select.select([players[0].stdout], [], [], patience_s)[0]
            line = players[0].stdout.readline() if has_answered else b""
        if line:
            return judge(run, json.loads(line))
        code = stop()
        return judge(run, {"fault": f"it ended with {code}" if has_answered else "it hung", "warnings": []})

    try:
        yield play
    finally:
        if players:
            stop()
