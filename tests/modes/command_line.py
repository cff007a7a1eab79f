"""`bin/compare`: run generated work in every mode, and compare it with a shell and plain Python."""

import argparse
import os
import sys
from collections import Counter
from pathlib import Path
from textwrap import indent

from tests.modes.installation import CHECKOUT, Unavailable
from tests.modes.isolation import open_lab
from tests.modes.machines import Lab
from tests.modes.modes import MODES
from tests.modes.scenario import KINDS, Scenario, draw_scenario
from tests.modes.trial import Finding, shrink, try_scenario


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bin/compare", description=__doc__.partition(": ")[2])
    add = parser.add_argument
    add("--first", type=int, default=0, metavar="N", help="the first seed")
    add("--seeds", type=int, default=20, metavar="N", help="how many seeds to run")
    add("--seed", type=int, action="append", metavar="N", help="run this seed instead; repeatable")
    add("--replay", action="append", metavar="JSON", help="run a scenario that was printed; repeatable")
    add("--mode", action="append", choices=MODES, help="draw only this mode; repeatable")
    add("--work", action="append", choices=KINDS, help="draw only this kind of work")
    add(
        "--having",
        action="append",
        default=[],
        metavar="TEXT",
        help="run only scenarios whose JSON has this text",
    )
    add(
        "--without",
        action="append",
        default=[],
        metavar="TEXT",
        help="draw no choice whose JSON has this text",
    )
    add("--checkout", type=Path, default=CHECKOUT, metavar="DIR", help="test the zlb of another checkout")
    add("--no-shrink", action="store_true", help="report differences as they were drawn, without a script")
    add("--patience", type=float, default=120, metavar="SECONDS", help="when a step counts as hung")
    add("-v", "--verbose", action="count", default=0, help="print each scenario; twice: each command too")
    return parser.parse_args()


def list_scenarios(options: argparse.Namespace) -> list[tuple[str, Scenario]]:
    if options.replay:
        return [("replay", Scenario.from_json(text)) for text in options.replay]
    seeds = options.seed or range(options.first, options.first + options.seeds)
    modes = options.mode or list(MODES)
    kinds = options.work or list(KINDS)
    drawn = [(f"seed {seed}", draw_scenario(seed, modes, kinds, options.without)) for seed in seeds]
    return [(name, one) for name, one in drawn if all(text in one.to_json() for text in options.having)]


def report(name: str, finding: Finding, with_script: bool) -> None:
    print(f"{name} DIFFERS: bin/compare --replay '{finding.scenario.to_json()}'")
    for difference in finding.differences[:4]:
        print(f"  {difference}")
    if said := finding.differences[0].said:
        print(indent(said[-700:].strip(), "  zlb said: "))
    if with_script:
        print(f"\n{finding.script}\n")


def run_scenarios(lab: Lab, options: argparse.Namespace) -> Counter:
    counts = Counter()
    for name, scenario in list_scenarios(options):
        if options.verbose:
            print(f"{name}: {scenario.to_json()}")
        try:
            finding = try_scenario(lab, scenario)
        except Unavailable as reason:
            counts[f"skipped ({reason})"] += 1
            continue
        if finding is None:
            counts["equal"] += 1
            continue
        counts["different"] += 1
        if not options.no_shrink and not options.replay:
            finding = shrink(lab, finding)
        report(name, finding, with_script=not options.no_shrink)
    return counts


def main() -> None:
    options = parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    with open_lab(options.checkout.resolve(), options.patience) as lab:
        lab.is_verbose = options.verbose > 1
        counts = run_scenarios(lab, options)
    summary = ", ".join(f"{count} {verdict}" for verdict, count in sorted(counts.items()))
    print(f"{summary or 'no scenarios'}; {sum(os.times()[:4]):.0f} s of CPU")
    sys.exit(1 if counts["different"] else 0)


if __name__ == "__main__":
    main()
