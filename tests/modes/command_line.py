"""`bin/compare`: run generated work in every mode, and compare it with a shell and plain Python.

The exit code, stdout, the items' stderr, the files and the number of starts must agree. No process of a command or map
may outlive its job, and zlb may print no traceback. In an undisturbed run without failures, any message that
`messages.py` does not list as routine is a difference too. With `--release`, whatever was right in that release must
give the same results now, and still reach the peers.

Besides *equal* and *different*, the summary counts these seeds:

    remedied             agrees when it is played again with the option that zlb has printed, or with the missing
                         program installed: `remedies.py`
    excused              needs an intended difference, which links to the manual: `documented.py`
    failed as expected   meets a limit that gives a wrong outcome: `known_failures.py`
"""

import argparse
import json
import multiprocessing
import os
import shlex
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from textwrap import indent

import psutil

from tests.compat.releases import PREVIOUS
from tests.modes.engines.trials import draw_engine_trial, parse_engine_trial, try_engine_trial
from tests.modes.files.runs import FileRun, draw_file_run, open_player
from tests.modes.gateways.setups import GatewaySetup, draw_setup, play_setup
from tests.modes.generator import draw_scenario
from tests.modes.installation import CHECKOUT, Unavailable
from tests.modes.isolation import open_lab
from tests.modes.kernels.broken_searcher import BrokenSearcher
from tests.modes.kernels.changing_searches import (
    CHANGING,
    CHANGING_PERIOD,
    ChangingSearch,
    ChangingSearcher,
    draw_changing_search,
)
from tests.modes.kernels.detached_searcher import DetachedSearcher
from tests.modes.kernels.detached_searches import (
    DETACHED,
    DETACHED_PERIOD,
    DetachedSearch,
    draw_detached_search,
)
from tests.modes.kernels.failure_table import (
    BROKEN,
    BROKEN_PERIOD,
    BROKEN_SEED,
    BrokenSearch,
    draw_broken_search,
)
from tests.modes.kernels.lent_searcher import LentBrokenSearch, LentSearcher
from tests.modes.kernels.runs import (
    BROWSERS,
    GPU,
    RATES,
    BrowserRun,
    GpuRun,
    KernelRun,
    RateRun,
    open_kernel_player,
)
from tests.modes.kernels.whole_searcher import WholeSearcher
from tests.modes.kernels.whole_searches import WHOLE, WHOLE_PERIOD, WholeSearch, draw_whole_search
from tests.modes.libraries import draw_module, run_examples
from tests.modes.machines import Lab
from tests.modes.modes import ALL_MODES, ENGINE_MODES, MODES, PROJECT_MODES
from tests.modes.outcomes import Difference
from tests.modes.processes import Stuck
from tests.modes.scenario import KINDS, Scenario
from tests.modes.searcher import Searcher
from tests.modes.searches import Search, draw_search
from tests.modes.spares import TakingRun, draw_taking_run, try_taking_run
from tests.modes.tasks.grid import TaskGrid
from tests.modes.tasks.runs import TaskRun, draw_task_run
from tests.modes.trial import Verdict, shrink, try_against_release, try_scenario
from tests.modes.volunteer_grid import VolunteerGrid
from tests.modes.volunteer_runs import VolunteerRun, draw_volunteer_run

Check = Callable[[], Verdict]
"""It prints a report if there are differences."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bin/compare", description=__doc__.splitlines()[0].partition(": ")[2])
    add = parser.add_argument
    add(
        "subject",
        nargs="?",
        choices=SUBJECTS,
        default="scenarios",
        help="commands and maps (default), projects, spares, searches, volunteers, engines, gateways, files, "
        "tasks, kernels, jobs or examples",
    )
    add("--first", type=int, default=0, metavar="N", help="the first seed")
    add("--seeds", type=int, default=20, metavar="N", help="how many seeds to run")
    add("--seed", type=int, action="append", metavar="N", help="run this seed instead; repeatable")
    add("--mode", action="append", choices=ALL_MODES, help="draw only this mode; repeatable")
    add("--checkout", type=Path, default=CHECKOUT, metavar="DIR", help="test the zlb of another checkout")
    add("--no-shrink", action="store_true", help="report differences as they were drawn, without a script")
    add("--patience", type=float, default=120, metavar="SECONDS", help="when a step counts as hung")
    add("-v", "--verbose", action="count", default=0, help="print each seed; twice: each command too")

    add = parser.add_argument_group("for all but jobs and examples").add_argument
    add("--replay", action="append", metavar="JSON", help="run a scenario that was printed; repeatable")
    add(
        "--release",
        nargs="?",
        const=PREVIOUS,
        metavar="COMMIT",
        help="also play each on the last release, or on this commit: what was right there must not change",
    )
    add("--work", action="append", choices=KINDS, help="draw only this kind of work")
    add("--having", action="append", default=[], metavar="TEXT", help="run only scenarios whose JSON has it")
    add("--without", action="append", default=[], metavar="TEXT", help="draw no choice whose JSON has it")
    options = parser.parse_args()
    if options.release and options.subject not in ("scenarios", "projects", "spares", "engines"):
        parser.error("--release is only for scenarios, projects, spares and engines")
    if options.subject == "projects" and not set(options.mode or ()) <= set(PROJECT_MODES):
        parser.error("release 0.4.0 has no projects")
    if options.subject in ("spares", "searches", "volunteers", "gateways", "files", "tasks", "kernels") and (
        options.mode or options.work
    ):
        parser.error(f"{options.subject} have no --mode or --work: use --having")
    if any((mode in ENGINE_MODES) != (options.subject == "engines") for mode in options.mode or ()):
        parser.error(f"engines, and no other subject, have the modes {', '.join(ENGINE_MODES)}")
    options.seed = options.seed or range(options.first, options.first + options.seeds)
    return options


def print_differences(differences: list[Difference]) -> None:
    for difference in differences[:4]:
        print(f"  {difference}")
    if said := differences[0].said:
        print(indent(said[-900:].strip(), "  zlb said: "))


def list_trials(options: argparse.Namespace, scenarios: dict, play: Callable) -> Iterator[tuple[str, Check]]:
    """Take the scenarios by their names. `play` returns the verdict on one."""

    def check(name: str, scenario) -> Verdict:
        verdict = play(scenario)
        if not verdict.differences:
            return verdict
        if not options.no_shrink and not options.replay:
            scenario, verdict = shrink(scenario, verdict, play)
        words = ["bin/compare", options.subject, "--replay", scenario.to_json()]
        if options.release:
            words += ["--release", options.release]
        print(f"{name} DIFFERS: {shlex.join(words)}")
        print_differences(verdict.differences)
        if not options.no_shrink:
            print(f"\n{verdict.script}\n")
        return verdict

    # Scenarios that need the same servers follow each other.
    for name, scenario in sorted(scenarios.items(), key=lambda entry: entry[1].servers):
        if all(text in scenario.to_json() for text in options.having):
            yield f"{name}: {scenario.to_json()}", partial(check, name, scenario)


def choose_scenarios(options: argparse.Namespace, draw: Callable, parse: Callable) -> dict:
    if options.replay:
        return {f"replay {number}": parse(text) for number, text in enumerate(options.replay, 1)}
    return {f"seed {seed}": draw(seed) for seed in options.seed}


def list_scenarios(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    lab.is_lean = True
    modes, kinds = options.mode or list(MODES), options.work or list(KINDS)
    if options.subject == "projects":
        modes, kinds = options.mode or PROJECT_MODES, [f"project {kind}" for kind in kinds]
    draw = partial(draw_scenario, modes=modes, kinds=kinds, without=options.without)
    play = partial(try_scenario, lab)
    if options.release:
        play = partial(try_against_release, lab, release=options.release)
    return list_trials(options, choose_scenarios(options, draw, Scenario.from_json), play)


def list_taking_runs(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    lab.is_lean = True
    runs = choose_scenarios(options, partial(draw_taking_run, without=options.without), TakingRun.from_json)
    return list_trials(options, runs, partial(try_taking_run, lab, release=options.release or ""))


def list_searches(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    searches = choose_scenarios(options, partial(draw_search, without=options.without), Search.from_json)
    searcher = Searcher(lab)
    yield from list_trials(options, searches, searcher.try_search)
    searcher.stop_servers()


def list_volunteer_runs(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    lab.is_lean = True
    draw = partial(draw_volunteer_run, without=options.without)
    grid = VolunteerGrid(lab)
    yield from list_trials(options, choose_scenarios(options, draw, VolunteerRun.from_json), grid.try_run)
    grid.stop()


def list_task_runs(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    lab.is_lean = True
    draw = partial(draw_task_run, without=options.without)
    grid = TaskGrid(lab)
    yield from list_trials(options, choose_scenarios(options, draw, TaskRun.from_json), grid.try_run)
    grid.stop()


def list_engines(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    release = options.release or ""
    draw = partial(draw_engine_trial, modes=options.mode, work=options.work, without=options.without)
    trials = choose_scenarios(options, draw, parse_engine_trial)
    return list_trials(options, trials, partial(try_engine_trial, lab, release=release))


def list_gateways(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def check(name: str, setup: GatewaySetup) -> Verdict:
        faults, said = play_setup(setup, options.checkout.resolve())
        if faults:
            print(f"{name} DIFFERS: bin/compare gateways --replay {shlex.quote(setup.to_json())}")
            print(indent("\n".join(faults[:4]), "  "))
            print(indent(said[-900:].strip(), "  zlb said: "))
        return Verdict([Difference("gateways", None, fault) for fault in faults])

    imported = [name for name in sys.modules if name.startswith("tests.")]  # each fork runs this file again
    multiprocessing.set_forkserver_preload([*imported, "zlb.cli.commands.gateway", "zlb.gateway.serving"])
    if lab.has_namespaces:  # the buffers of a slow link, so that a megabyte congests a connection
        Path("/proc/sys/net/ipv4/tcp_wmem").write_text("4096 16384 262144")
    setups = choose_scenarios(options, partial(draw_setup, without=options.without), GatewaySetup.from_json)
    for name, setup in setups.items():
        if all(text in setup.to_json() for text in options.having):
            yield f"{name}: {setup.to_json()}", partial(check, name, setup)
    lab.unreaped_cpu_s += sum(sum(child.cpu_times()[:4]) for child in psutil.Process().children())


def list_file_runs(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def try_run(run: FileRun) -> Verdict:
        report = play(run)
        if report["fault"]:
            difference = Difference("files", None, report["fault"], said=report["said"])
            return Verdict([difference], script="\n".join(report["steps"]))
        return Verdict([], remark="with restarts" if report["restarts"] else "without a restart")

    runs = choose_scenarios(options, partial(draw_file_run, without=options.without), FileRun.from_json)
    with open_player(options.checkout.resolve(), lab.root / "files") as play:
        yield from list_trials(options, runs, try_run)


def list_kernel_runs(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def parse(text: str) -> KernelRun | WholeSearch | DetachedSearch | BrokenSearch | ChangingSearch:
        if CHANGING in text:
            return ChangingSearch.from_json(text)
        if BROKEN in text:
            return (LentBrokenSearch if json.loads(text).get("tabs") else BrokenSearch).from_json(text)
        if DETACHED in text:
            return DetachedSearch.from_json(text)
        return (WholeSearch if WHOLE in text else single).from_json(text)

    def draw_search(seed: int) -> WholeSearch | DetachedSearch | BrokenSearch:
        is_its_turn = seed % BROKEN_PERIOD == BROKEN_SEED and DETACHED not in options.having
        if BROKEN in options.having or is_its_turn:
            return draw_broken_search(seed, options.without)
        is_detached = DETACHED in options.having or seed % DETACHED_PERIOD == 1
        return (draw_detached_search if is_detached else draw_whole_search)(seed, options.without)

    def select(kind: type) -> dict:
        return {name: run for name, run in drawn.items() if isinstance(run, kind)}

    named = "".join([*options.having, *(options.replay or ())])
    kinds = {RATES: RateRun, BROWSERS: BrowserRun, GPU: GpuRun}
    single = next((kind for word, kind in kinds.items() if word in named), KernelRun)
    drawn = choose_scenarios(options, single, parse)
    home = lab.root / "kernels"
    with open_kernel_player(options.checkout.resolve(), home, options.patience, single) as play:
        yield from list_trials(options, select(KernelRun), play)
    if not options.replay:
        period = 1 if {WHOLE, DETACHED, BROKEN} & set(options.having) else WHOLE_PERIOD
        drawn = {f"seed {seed}": draw_search(seed) for seed in options.seed if seed % period == period - 1}
        period = 1 if CHANGING in options.having else CHANGING_PERIOD
        for seed in options.seed:
            if seed % period == 0:
                drawn[f"changing seed {seed}"] = draw_changing_search(seed, options.without)
    searchers = {
        WholeSearch: WholeSearcher,
        ChangingSearch: ChangingSearcher,
        DetachedSearch: DetachedSearcher,
        BrokenSearch: BrokenSearcher,
        LentBrokenSearch: LentSearcher,
    }
    for kind, make_searcher in searchers.items():
        searcher = make_searcher(lab)
        exact = {name: run for name, run in select(kind).items() if type(run) is kind}
        yield from list_trials(options, exact, searcher.try_search)
        searcher.stop()


def list_job_commands(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    from tests.modes.job_model import play_job_commands  # hypothesis is slow to load

    def check(seed: int, mode: str) -> Verdict:
        try:
            play_job_commands(lab, seed, MODES[mode].peer, shrinks=not options.no_shrink)
        except (AssertionError, Stuck, ExceptionGroup) as error:
            print(f"seed {seed} DIFFERS: bin/compare jobs --seed {seed} --mode {mode}")
            print(indent("".join(traceback.format_exception(error, limit=-1)), "  "))
            if not options.no_shrink:
                print(f"\n{lab.make_script()}\n")
            return Verdict([Difference("model", None, error)])
        return Verdict([])

    for seed in options.seed:
        mode = Random(seed).choice(options.mode or ["detached", "detached", "far-keeper"])
        yield f"seed {seed}: {mode}", partial(check, seed, mode)


def list_examples(lab: Lab, options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    def check(seed: int, mode: str) -> Verdict:
        count, differences = run_examples(lab, seed, MODES[mode].peer)
        if options.verbose:
            print(f"  {count} statements")
        if differences:
            print(f"seed {seed} DIFFERS: bin/compare examples --seed {seed} --mode {mode}")
            print_differences(differences)
        return Verdict(differences)

    for seed in options.seed:
        modes = options.mode or ["no-grid", "far-peer"]
        mode = modes[seed % len(modes)]
        yield f"seed {seed}: {draw_module(seed)}, {mode}", partial(check, seed, mode)


SUBJECTS = {
    "scenarios": list_scenarios,
    "projects": list_scenarios,
    "spares": list_taking_runs,
    "searches": list_searches,
    "volunteers": list_volunteer_runs,
    "tasks": list_task_runs,
    "engines": list_engines,
    "gateways": list_gateways,
    "files": list_file_runs,
    "kernels": list_kernel_runs,
    "jobs": list_job_commands,
    "examples": list_examples,
}


def main() -> None:
    options = parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    counts, notes = Counter(), Counter()
    with open_lab(options.checkout.resolve(), options.patience) as lab:
        lab.is_verbose = options.verbose > 1
        for description, check in SUBJECTS[options.subject](lab, options):
            if options.verbose:
                print(description)
            try:
                verdict = check()
            except Unavailable as reason:
                counts[f"skipped ({reason})"] += 1
                continue
            counts[verdict.word] += 1
            notes.update(verdict.list_notes())
    for note, count in notes.most_common():
        print(f"{count:5} {note}")
    summary = ", ".join(f"{count} {verdict}" for verdict, count in sorted(counts.items()))
    print(f"{summary or 'nothing to run'}; {sum(os.times()[:4]) + lab.unreaped_cpu_s:.0f} s of CPU")
    sys.exit(1 if counts["different"] else 0)


if __name__ == "__main__":
    main()
