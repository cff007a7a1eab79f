"""`bin/compare`: run generated work in every mode, and compare it with a shell and plain Python."""

import argparse
import os
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from textwrap import indent

from tests.modes.installation import CHECKOUT, Unavailable
from tests.modes.isolation import open_lab
from tests.modes.libraries import draw_module, run_examples
from tests.modes.machines import Lab
from tests.modes.modes import MODES
from tests.modes.outcomes import Difference
from tests.modes.processes import Stuck
from tests.modes.scenario import KINDS, Scenario, draw_scenario
from tests.modes.trial import shrink, try_scenario

Check = Callable[[], bool]
"""Returns whether all was as expected, and has printed a report otherwise."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bin/compare", description=__doc__.partition(": ")[2])
    add = parser.add_argument
    add(
        "subject",
        nargs="?",
        choices=SUBJECTS,
        default="scenarios",
        help="generated commands and maps (default), the job commands against their model, or libraries' examples",
    )
    add("--first", type=int, default=0, metavar="N", help="the first seed")
    add("--seeds", type=int, default=20, metavar="N", help="how many seeds to run")
    add("--seed", type=int, action="append", metavar="N", help="run this seed instead; repeatable")
    add("--mode", action="append", choices=MODES, help="draw only this mode; repeatable")
    add("--checkout", type=Path, default=CHECKOUT, metavar="DIR", help="test the zlb of another checkout")
    add("--no-shrink", action="store_true", help="report differences as they were drawn, without a script")
    add("--patience", type=float, default=120, metavar="SECONDS", help="when a step counts as hung")
    add("-v", "--verbose", action="count", default=0, help="print each seed; twice: each command too")

    add = parser.add_argument_group("for scenarios").add_argument
    add("--replay", action="append", metavar="JSON", help="run a scenario that was printed; repeatable")
    add("--work", action="append", choices=KINDS, help="draw only this kind of work")
    add("--having", action="append", default=[], metavar="TEXT", help="run only scenarios whose JSON has it")
    add("--without", action="append", default=[], metavar="TEXT", help="draw no choice whose JSON has it")
    options = parser.parse_args()
    options.seed = options.seed or range(options.first, options.first + options.seeds)
    return options


def print_differences(differences: list[Difference]) -> None:
    for difference in differences[:4]:
        print(f"  {difference}")
    if said := differences[0].said:
        print(indent(said[-900:].strip(), "  zlb said: "))


def list_scenarios(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def check(name: str, scenario: Scenario) -> bool:
        finding = try_scenario(lab, scenario)
        if finding is None:
            return True
        if not options.no_shrink and not options.replay:
            finding = shrink(lab, finding)
        print(f"{name} DIFFERS: bin/compare --replay '{finding.scenario.to_json()}'")
        print_differences(finding.differences)
        if not options.no_shrink:
            print(f"\n{finding.script}\n")
        return False

    for text in options.replay or []:
        yield text, partial(check, "replay", Scenario.from_json(text))
    for seed in [] if options.replay else options.seed:
        scenario = draw_scenario(
            seed, options.mode or list(MODES), options.work or list(KINDS), options.without
        )
        if all(text in scenario.to_json() for text in options.having):
            yield f"seed {seed}: {scenario.to_json()}", partial(check, f"seed {seed}", scenario)


def list_job_commands(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    from tests.modes.job_model import play_job_commands  # hypothesis is slow to load

    def check(seed: int, mode: str) -> bool:
        try:
            play_job_commands(lab, seed, MODES[mode].peer, shrinks=not options.no_shrink)
        except (AssertionError, Stuck, ExceptionGroup) as error:
            print(f"seed {seed} DIFFERS: bin/compare jobs --seed {seed} --mode {mode}")
            print(indent("".join(traceback.format_exception(error, limit=-1)), "  "))
            if not options.no_shrink:
                print(f"\n{lab.make_script()}\n")
            return False
        return True

    for seed in options.seed:
        mode = Random(seed).choice(options.mode or ["detached", "detached", "far-keeper"])
        yield f"seed {seed}: {mode}", partial(check, seed, mode)


def list_examples(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def check(seed: int, mode: str) -> bool:
        count, differences = run_examples(lab, seed, MODES[mode].peer)
        if options.verbose:
            print(f"  {count} statements")
        if differences:
            print(f"seed {seed} DIFFERS: bin/compare examples --seed {seed} --mode {mode}")
            print_differences(differences)
        return not differences

    for seed in options.seed:
        modes = options.mode or ["no-grid", "far-peer"]
        mode = modes[seed % len(modes)]
        yield f"seed {seed}: {draw_module(seed)}, {mode}", partial(check, seed, mode)


SUBJECTS = {"scenarios": list_scenarios, "jobs": list_job_commands, "examples": list_examples}


def main() -> None:
    options = parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    counts = Counter()
    with open_lab(options.checkout.resolve(), options.patience) as lab:
        lab.is_verbose = options.verbose > 1
        for description, check in SUBJECTS[options.subject](lab, options):
            if options.verbose:
                print(description)
            try:
                counts["equal" if check() else "different"] += 1
            except Unavailable as reason:
                counts[f"skipped ({reason})"] += 1
    summary = ", ".join(f"{count} {verdict}" for verdict, count in sorted(counts.items()))
    print(f"{summary or 'nothing to run'}; {sum(os.times()[:4]):.0f} s of CPU")
    sys.exit(1 if counts["different"] else 0)


if __name__ == "__main__":
    main()
