"""How fast is examples/embed_texts.py on two one-slot peers, beside two plain single-threaded processes?

Both are warm: the packages and the model have arrived, and each process has embedded some texts. Each round times a
whole map with a new checkpoint. CPU time covers the submitter, the peers and their workers, so its ratio is what two
otherwise idle cores allow. It needs the extra `test-models`, and downloads the model.
"""

import os
import random
import shutil
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, chdir
from functools import partial
from importlib import import_module
from multiprocessing import get_context
from pathlib import Path

import click
import psutil
from support import common, grids

import zlb

ROOT = Path(__file__).resolve().parents[1]
TEXTS_PER_S = 25


def draw_texts(count: int) -> list[str]:
    """Return passages of 50 to 250 words."""
    words = (ROOT / "LICENSE").read_text().split()
    rng = random.Random(1)
    return [" ".join(rng.choices(words, k=rng.randint(50, 250))) for _ in range(count)]


def measure(work: Callable[[], object]) -> tuple[float, float]:
    """Return the seconds that pass, and the CPU time of this process and its descendants."""

    def read_cpu_s() -> float:
        me = psutil.Process()
        return sum(sum(process.cpu_times()[:4]) for process in (me, *me.children(recursive=True)))

    before_s = read_cpu_s()
    return common.time_call(work), read_cpu_s() - before_s


@click.command()
@common.options(3, 30.0, "Rough length of each measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    """Measure the example of a pretrained model."""
    with ExitStack() as stack:
        project, state = (Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(2))
        stack.enter_context(chdir(project))
        shutil.copy(ROOT / "examples/embed_texts.py", project)
        sys.path.insert(0, str(project))
        example = import_module("embed_texts")
        model = example.find_model(example.MODEL)
        embed = partial(example.embed, *model)
        texts = draw_texts(max(2, round(seconds * TEXTS_PER_S)))
        pool = stack.enter_context(get_context("spawn").Pool(2))
        os.environ["ZLB_NICE"] = "0"  # like the plain processes
        endpoints = [peer.endpoint for peer in stack.enter_context(grids.running_peers(2, 1, state))]
        grid = stack.enter_context(zlb.Grid(*endpoints, state_dir=state, project=zlb.Project(include=model)))

        def run_on_peers(items: list[str], name: str) -> None:
            example.embed_on(grid, model, items, f"{state}/{name}.db")

        pool.map(embed, texts[:100])
        run_on_peers(texts[:100], "first")
        figures = []
        for number in range(rounds):
            plain_s, plain_cpu_s = measure(partial(pool.map, embed, texts, chunksize=8))
            ours_s, ours_cpu_s = measure(partial(run_on_peers, texts, str(number)))
            figures.append(
                {
                    "plain texts/s": len(texts) / plain_s,
                    "plain CPU per text, ms": 1000 * plain_cpu_s / len(texts),
                    "zlb / plain, texts/s": plain_s / ours_s,
                    "zlb / plain, texts per CPU time": plain_cpu_s / ours_cpu_s,
                }
            )
    common.print_figures({"warm": figures})
    if save:
        common.record("embedding", {"rounds": rounds, "texts": len(texts)}, {"warm": figures})


if __name__ == "__main__":
    main()
