"""The options of `zlb run`. Each is declared once, at the attribute that holds its value."""

import math
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import flag, named_flag, shared_flag
from zlb.cli.options.run_spellings import BlockSizeType, DelimiterType
from zlb.core.ids import Endpoint
from zlb.core.limits import COMMAND_OUTPUT_BYTES_MAX, PIPE_BLOCK_BYTES_MAX, SECOND, SLOTS_MAX

if TYPE_CHECKING:
    from zlb.api.map_arguments import IfChanged

GROUP_MAX = 100_000
ITEMS, COMMAND, FILES, LIMITS = "Items", "The command", "Files", "Limits"
RESUME, WHERE, OUTPUT = "Resuming", "Where", "Output"
TRIES_MAX = 1000
DEFAULT_BEHAVIOUR = "--bar", "--progress", "--eta", "--will-cite", "--no-notice", "--gnu", "--group"
"""Options of GNU parallel that ask for what zlb does anyway."""


class WaitType(types.TextType[float]):
    """A duration in seconds, which may also be 0 or `forever`."""

    name = "dur"

    def parse(self, text: str) -> float:
        special = {"0": 0.0, "0s": 0.0, "forever": math.inf, "inf": math.inf}
        return special[text] if text in special else types.DurationType().parse(text) / SECOND


class CommandLimit(NamedTuple):
    """The value of `-j`."""

    commands: int | None
    """How many may run at once. With None, as many as there are slots."""
    is_relative: bool = False
    """Whether that was computed from the cores of this machine."""


class CommandLimitType(types.TextType[CommandLimit]):
    """A number, or as in GNU parallel `+N`, `-N` or `N%` of the cores."""

    name = "n"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> CommandLimit:
        if isinstance(value, int):  # the default
            value = str(value)
        return super().convert(value, param, ctx)

    def parse(self, text: str) -> CommandLimit:
        from zlb.calls.packing.resources import cores_here

        text = text.strip()
        if text in ("+0", "-0", "100%"):
            return CommandLimit(None)
        if re.fullmatch(r"[+-][0-9]{1,6}", text):
            commands = cores_here() + int(text)
        elif re.fullmatch(r"[0-9]{1,6}(\.[0-9]+)?%", text):
            commands = math.ceil(cores_here() * float(text[:-1]) / 100)
        elif not text.isdigit() and os.path.isfile(text):
            raise ValueError(f'it does not follow a file: write -j "$(cat {text})"')
        else:
            return CommandLimit(types.NumberType(0, SLOTS_MAX).parse(text) or None)
        if commands > SLOTS_MAX:
            raise ValueError(f"{text!r} means {commands} commands at once, but the limit is {SLOTS_MAX}")
        return CommandLimit(max(1, commands), is_relative=True)


class RunFlags(shared.Flags):
    """The parsed command line. None, False and () mean that an option was not given.

    `timeout` is in ns, and `wait` in seconds. The attributes are a view of `ctx.params`: all instances for one context
    see an assignment, and an option that `drop_conflicts` has cleared is None or False.
    """

    words: tuple[str, ...] = shared_flag(
        click.argument("words", nargs=-1, metavar="[COMMAND] [::: ITEM...]...", type=click.UNPROCESSED)
    )

    arg_file: tuple[str, ...] = flag(
        "-a", heading=ITEMS, metavar="FILE", multiple=True, help="Like :::: FILE."
    )
    null: bool = flag("-0", heading=ITEMS, is_flag=True, help="Items end with NUL, not a newline.")
    delimiter: bytes | None = flag(
        "-d", heading=ITEMS, type=DelimiterType(), help="Items end with TEXT, such as , or '\\t'."
    )
    no_run_if_empty: bool = flag("-r", heading=ITEMS, is_flag=True, help="Skip blank items.")
    colsep: str | None = named_flag(
        "-C",
        "--colsep",
        "--col-sep",
        heading=ITEMS,
        metavar="SEP",
        help="Split lines into columns at a character, as in CSV, or at a regular expression.",
    )
    header: str | None = flag(
        heading=ITEMS, metavar=":", help="The first line of each list names its columns."
    )
    link: bool = named_flag(
        "--link", "--xapply", heading=ITEMS, is_flag=True, help="Pair the lists instead of combining them."
    )
    group_size: int | None = named_flag(
        "-N",
        "-n",
        "--max-replace-args",
        "--max-args",
        heading=ITEMS,
        type=types.NumberType(0, PIPE_BLOCK_BYTES_MAX),
        help="Give each command N items, as {1}, {2} and so on. With --pipe, N lines.",
    )
    max_lines: int | None = flag(
        "-L",
        heading=ITEMS,
        type=types.NumberType(1, GROUP_MAX),
        help="With --quote, pass the words of N lines. With --pipe, keep N lines together.",
    )
    line_count: int | None = named_flag(
        "-l",
        "--maxlines",
        heading=ITEMS,
        type=types.NumberType(0, GROUP_MAX),
        metavar="[N]",
        help="Give each command N lines, or one. A trailing blank continues a line.",
    )
    pipe: bool = flag(
        heading=ITEMS, is_flag=True, help="Cut stdin into blocks of lines, each for one command's stdin."
    )
    block: int = flag(
        heading=ITEMS,
        type=BlockSizeType(),
        default="1M",
        help="The size of such a block. k is 1000, and K is 1024.",
    )

    placeholder: str = named_flag(
        "-I", heading=COMMAND, metavar="TEXT", default="{}", help="Stands for the item."
    )
    plus: bool = flag(heading=COMMAND, is_flag=True, help="Enable more placeholders; see below.")
    quote: bool = flag(heading=COMMAND, is_flag=True, help="Take each word of the command as it is.")
    shell: str | None = flag(
        heading=COMMAND, metavar="NAME", show_default="bash", help="A POSIX shell to use."
    )
    env: tuple[str, ...] = flag(
        heading=COMMAND,
        metavar="NAME[=VALUE]",
        multiple=True,
        help="Set this variable on every machine, by default to its value here. Repeatable.",
    )

    project: str | None = flag(
        heading=FILES,
        metavar="[DIR]",
        envvar="ZLB_PROJECT",
        allow_from_autoenv=False,
        help="Run each command in a private copy of this directory, or of DIR above it, and bring its changes back.",
    )
    include: tuple[str, ...] = flag(
        heading=FILES,
        metavar="PATH",
        multiple=True,
        allow_from_autoenv=False,
        help="Add an outside or left-out directory or file to the project, besides those in ZLB_INCLUDE. Repeatable.",
    )
    peer_path: tuple[str, ...] = flag(
        heading=FILES,
        metavar="PATH",
        multiple=True,
        allow_from_autoenv=False,
        help="Use each machine's own PATH, like those in ZLB_PEER_PATH. Repeatable.",
    )
    conda: bool | None = named_flag(
        "--conda/--no-conda",
        heading=FILES,
        default=None,
        allow_from_autoenv=False,
        help="Take the active conda or pixi environment along with the project, as ZLB_CONDA=1 does.",
    )
    send: tuple[str, ...] = flag(
        heading=FILES,
        metavar="PATTERN",
        multiple=True,
        help="A file or directory that the command reads, or a glob; placeholders work. Repeatable.",
    )
    returns: tuple[str, ...] = named_flag(
        "--return",
        heading=FILES,
        metavar="PATTERN",
        multiple=True,
        help="A file that the command must write, or a glob; placeholders work. Repeatable.",
    )
    no_undo: bool = flag(
        heading=FILES,
        is_flag=True,
        help="Keep no former versions of your files for zlb undo. ZLB_UNDO=0 does the same.",
    )
    workdir: str | None = named_flag(
        "--workdir",
        "--wd",
        heading=FILES,
        metavar="DIR",
        help="Run in DIR, on machines that share it. With three dots as DIR, run anywhere in an empty directory.",
    )

    jobs: CommandLimit = named_flag(
        "-j",
        "-P",
        "--jobs",
        "--max-procs",
        heading=LIMITS,
        type=CommandLimitType(),
        default=0,
        show_default="0: all slots",
        help="Run at most N commands at once in the whole grid. +1, -1 and 90% count from local cores.",
    )
    timeout: int | None = flag(
        heading=LIMITS, type=types.DurationType(), help="Kill a command after this long."
    )
    retries: int = flag(
        heading=LIMITS,
        type=types.NumberType(1, TRIES_MAX),
        default=1,
        help="Try a failing command N times in all. A crash of its peer does not count.",
    )
    halt: str = flag(
        heading=LIMITS,
        metavar="WHEN",
        default="never",
        help="Stop early: now,fail=1 or now,success=1. With soon,fail=10%, running commands finish.",
    )
    max_output: int = flag(
        heading=LIMITS,
        type=types.CountType(),
        metavar="BYTES",
        default=f"{COMMAND_OUTPUT_BYTES_MAX >> 30}Gi",
        help="Kill a command that prints more than this.",
    )
    memory: int | None = flag(
        heading=LIMITS,
        type=types.CountType(),
        metavar="BYTES",
        help="Memory reservation and limit for each command, such as 2Gi.",
    )
    cores: int | None = flag(
        heading=LIMITS, type=types.NumberType(1, SLOTS_MAX), help="Slots for each command."
    )
    gpus: float | None = flag(
        heading=LIMITS, type=float, metavar="N", help="GPUs for each command, or a share such as 0.25."
    )

    checkpoint: Path | None = flag(
        heading=RESUME,
        type=click.Path(dir_okay=False, path_type=Path),
        help="Save results in this file, so that repeating the command skips the items that succeeded.",
    )
    if_changed: IfChanged = flag(
        heading=RESUME,
        type=click.Choice(["error", "restart", "reuse"]),
        default="error",
        help="What to do if the checkpoint was written for another command, script, variable or input.",
    )

    label: tuple[str, ...] | None = flag(
        heading=WHERE,
        metavar="NAME",
        multiple=True,
        help="Run only on machines with this label or host name; with 'A|B', either. Repeatable.",
    )
    detach: bool = flag(
        heading=WHERE,
        is_flag=True,
        help="Run in the background, print the job id, and exit. zlb wait collects the output and the files.",
    )
    keeper: str | None = flag(
        heading=WHERE,
        metavar="NAME",
        help="The machine that keeps a detached run. By default the one that is most likely to stay on.",
    )
    standby: bool | None = named_flag(
        "--standby/--no-standby",
        heading=WHERE,
        default=None,
        allow_from_autoenv=False,
        help="Let a second machine continue a detached run if its keeper is lost, as ZLB_STANDBY=1 does.",
    )
    name: str | None = flag(
        heading=WHERE, metavar="TEXT", help="A name that the job commands accept in place of the id."
    )
    local: bool = flag(heading=WHERE, is_flag=True, help="Run on this machine, even if it is in a grid.")
    peer: tuple[Endpoint, ...] = shared_flag(
        shared.peer_option(WHERE, "A peer to run on; the others are discovered. Repeatable.")
    )
    tracker: tuple[Endpoint, ...] = shared_flag(
        shared.tracker_option(WHERE, "A tracker whose peers to run on; repeatable.")
    )
    engine: object = shared_flag(shared.engine_option(WHERE))
    _state_dir = shared_flag(shared.keys_option(WHERE))
    """It has no value here: see `shared.chosen_state_dir`."""
    wait: float | None = flag(
        heading=WHERE,
        type=WaitType(),
        show_default="30s; with --checkpoint, forever",
        help="How long to wait when all peers are gone.",
    )
    volunteers: bool = flag(
        heading=WHERE,
        is_flag=True,
        help="Also run on the grid's untrusted machines, which see the command and its files.",
    )
    verify: str | None = flag(
        heading=WHERE,
        metavar="HOW",
        help="With quorum:N, N machines must agree on output and files; spot:0.05 repeats 5 % on trusted ones.",
    )

    keep_order: bool = flag("-k", heading=OUTPUT, is_flag=True, help="Print in the order of the items.")
    tag: bool = flag(heading=OUTPUT, is_flag=True, help="Begin each line with its item and a tab.")
    tagstring: str | None = flag(
        heading=OUTPUT, metavar="TEXT", help="The same with TEXT; placeholders work."
    )
    line_buffer: bool = named_flag(
        "--line-buffer",
        "--lb",
        "-u",
        "--ungroup",
        heading=OUTPUT,
        is_flag=True,
        help="Print lines as they come.",
    )
    json: bool = flag(heading=OUTPUT, is_flag=True, help="Write one JSON object per item, with its output.")
    joblog: str | None = flag(
        heading=OUTPUT, metavar="FILE", help="Log each item's host, times and exit code. +FILE appends."
    )
    verbose: bool = flag(
        "-t", heading=OUTPUT, is_flag=True, help="Print each command on stderr, with its output."
    )
    echo: bool = flag("-v", heading=OUTPUT, is_flag=True, help="The same, on stdout.")
    dry_run: bool = named_flag(
        "--dry-run",
        "--dryrun",
        heading=OUTPUT,
        is_flag=True,
        help="Only print the commands that would run, and list the project.",
    )
    quiet: bool = flag(
        "-q", heading=OUTPUT, is_flag=True, help="Show no progress and no summary of successes."
    )
    _default_behaviour = shared_flag(
        shared.option(*DEFAULT_BEHAVIOUR, is_flag=True, hidden=True, expose_value=False, help="The default.")
    )

    def __init__(self, ctx: click.Context) -> None:
        self.__dict__ = ctx.params
