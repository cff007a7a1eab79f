"""Turns the command line of `zlb run` into a `CommandRun`, and refuses the parts of GNU parallel's that zlb lacks."""

from __future__ import annotations

import math
import os
import re
import shlex
from collections.abc import Sequence, Sized
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.core.devices import read_gpus, read_labels
from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.drivers.system.gpus import refuse_gpu_variables

if TYPE_CHECKING:
    from zlb.calls.commands.items import ItemList
    from zlb.calls.commands.running import CommandRun, RunOptions

ARGUMENTS = "zlb.run_arguments"
"""The key in `click.Context.meta` of the command line as it was typed."""
ALTERNATIVES = {
    "-X -m -L -l --xargs --max-lines": "group items with -N",
    "-n --max-args": "group items with -N, or leave it out for one item per command",
    "-a --arg-file": "name the file after ::::",
    "-i --replace": "use -I",
    "-P --max-procs": "use -j",
    "-S --sshlogin --slf --sshloginfile": "run zlb peer on each machine, and see zlb help grid",
    "-u --ungroup": "use --line-buffer",
    "-d --delimiter": "separate items by newlines, or by NUL with -0",
    "-t -v --verbose": "see the commands with --dry-run or --json",
    "--csv": "use --colsep ,",
    "--xapply": "use --link",
    "--tagstring --tag-string": "use --tag",
    "--pipe --pipepart --pipe-part --block --cat --fifo": "cut the input with split, and pass the files",
    "--joblog --resume --resume-failed --retry-failed": "use --checkpoint, and --json for a log",
    "--results --files": "redirect the command's output, or use --json",
    "--transfer --transferfile --tf --trc --basefile --bf --cleanup": "use --send and --return",
    "--bar --eta --progress --will-cite --no-notice --group": "leave it out, as that is the default",
    "--memfree --memsuspend": "use --memory",
    "--rpl --er --bnr --dnr --bner": "use --plus, or bash's ${name/old/new}",
    "--shuf": "pipe the items through shuf",
    "--delay": "begin the command with sleep",
}
"""For options of GNU parallel."""
CONFLICTS = {
    ("tag", "json"): "each object names its item",
    ("line_buffer", "json"): "each object has all the output of its item",
    ("line_buffer", "keep_order"): "use --tag to tell the items apart",
    ("line_buffer", "verify"): "output counts only once it was checked",
    ("line_buffer", "volunteers"): "what they print as they go is limited",
    ("line_buffer", "engine"): "a cluster returns output only at the end",
    ("local", "volunteers"): "",
    ("detach", "line_buffer"): "zlb logs -f shows each item as it ends",
    ("detach", "engine"): "a cluster has no keeper",
}


class RunCommand(shared.CliCommand):
    allow_interspersed_args = False  # the command's own options are not ours

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[ARGUMENTS] = list(args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            for names, alternative in ALTERNATIVES.items():
                if error.option_name in names.split():
                    text = f"GNU parallel's {error.option_name} is not supported: {alternative}"
                    raise click.UsageError(text, ctx) from None
            raise


class WaitType(types.TextType[float]):
    """A duration in seconds, which may also be 0 or `forever`."""

    name = "dur"

    def parse(self, text: str) -> float:
        special = {"0": 0.0, "0s": 0.0, "forever": math.inf, "inf": math.inf}
        return special[text] if text in special else types.DurationType().parse(text) / SECOND


def read_run(ctx: click.Context) -> CommandRun:
    """Raise `click.UsageError`, or `InputError` for a list."""
    from zlb.calls.commands.items import ItemFormat, read_items, split_words
    from zlb.calls.commands.placeholders import PlaceholderSyntax
    from zlb.calls.commands.plan import CommandLine, CommandPlan
    from zlb.calls.commands.running import CommandRun

    flags = ctx.params
    try:
        options = _read_options(flags)
        words, lists = split_words(flags["words"])
        text = _join_command(ctx, words)
        _check_lists(flags, lists)
        size, separator = flags["group_size"], flags["colsep"]
        form = ItemFormat(
            flags["null"],
            separator,
            bool(flags["header"]),
            flags["no_run_if_empty"],
            flags["link"],
            size or 1,
        )
        names, items = read_items(lists, form)
        width = _count_values(len(names), len(lists), separator is not None, size)
        syntax = PlaceholderSyntax(flags["placeholder"], names, flags["plus"])
        files = flags["send"], flags["returns"]
        place = flags["shell"] or "", flags["workdir"] or "", flags["env"]
        plan = CommandPlan(CommandLine(text, width, size is not None, syntax, *files, *place))
        if options.halt and options.halt.is_percent and not isinstance(items, Sized):
            items = list(items)
        if isinstance(items, Sized):
            len(items)  # raises OverflowError now, instead of in the middle of the run
    except OverflowError:
        raise click.UsageError("the lists have more combinations than can be counted") from None
    except ValueError as error:
        if isinstance(error, ZlbError):
            raise
        raise click.UsageError(str(error)) from None
    return CommandRun(plan, items, options)


def _count_values(columns: int, lists: int, is_split: bool, group_size: int | None) -> int | None:
    """Return `CommandLine.width`. Without a header, the number of `columns` is 0."""
    if group_size == 0:
        return 0
    if is_split and not columns:
        return None
    return (columns or lists) * (group_size or 1)


def _read_options(flags: dict[str, Any]) -> RunOptions:
    from zlb.calls.commands.halting import parse_halt
    from zlb.calls.commands.running import RunOptions

    if flags["if_changed"] != "error" and flags["checkpoint"] is None:
        raise ValueError("--if-changed needs --checkpoint")
    if flags["keeper"] is not None and not flags["detach"]:
        raise ValueError("--keeper needs --detach")
    for pair, why in CONFLICTS.items():
        if all(flags[name] for name in pair):
            names = " and ".join(f"--{name.replace('_', '-')}" for name in pair)
            raise ValueError(f"{names} cannot be combined{why and ': '}{why}")
    if flags["verify"] is not None:
        _check_verification(flags)
    if flags["gpus"]:
        refuse_gpu_variables(entry.partition("=")[0] for entry in flags["env"])
    return RunOptions(
        jobs=flags["jobs"] or None,
        timeout=flags["timeout"] and flags["timeout"] / SECOND,
        tries=flags["retries"],
        memory=flags["memory"],
        cores=flags["cores"],
        wait=flags["wait"],
        halt=parse_halt(flags["halt"]),
        output_bytes_max=flags["max_output"],
        checkpoint=flags["checkpoint"],
        if_changed=flags["if_changed"],
        volunteers=flags["volunteers"],
        verify=flags["verify"],
        keeps_order=flags["keep_order"],
        is_live=flags["line_buffer"],
        tags_lines=flags["tag"],
        gpus=read_gpus(flags["gpus"] or 0),
        labels=read_labels(flags["label"] or ()),
    )


def _check_verification(flags: dict[str, Any]) -> None:
    from zlb.search.request import parse_call_verification

    try:
        _, share = parse_call_verification(flags["verify"])
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--verify") from None
    if share and not flags["volunteers"]:
        raise ValueError("--verify spot checks volunteers, so it needs --volunteers")


def _check_lists(flags: dict[str, Any], lists: Sequence[ItemList]) -> None:
    from zlb.calls.commands.items import STDIN, read_separator

    paths = [source.path for source in lists]
    if flags["null"] and not any(paths):
        raise ValueError("-0 is for items on stdin or in files, not for those after :::")
    if paths.count(STDIN) > 1:
        raise ValueError("stdin can be only one of the lists")
    if STDIN in paths and os.isatty(0):
        raise ValueError("there are no items: list them after :::, or pipe them to stdin")
    if flags["header"] not in (None, ":"):
        raise ValueError(
            "only '--header :' is supported, which takes the names of columns from the first line"
        )
    if not flags["placeholder"].strip():
        raise ValueError("-I needs the text that stands for the item")
    if flags["colsep"] is not None:
        read_separator(flags["colsep"])


def _join_command(ctx: click.Context, words: Sequence[str]) -> str:
    text, whole = " ".join(words), ctx.params["placeholder"]
    if not text.strip():
        raise ValueError(
            "no command was given; for example: zlb run 'xz -k {}' ::: *.log. "
            "If the items are commands, run them with 'eval {}'"
        )
    quoted = " ".join(
        word
        if word == whole or re.fullmatch(r"[\w./-]*(\{[\w/.#-]*\}[\w./-]*)+", word)
        else shlex.quote(word)
        for word in words
    )
    if ctx.params["quote"]:
        return quoted
    if len(words) > 1 and quoted != text and _has_short_q(ctx):
        # A phrase after the name of a program is one argument, unless it begins with a quote or an operator.
        has_phrase = any(
            re.search(r"\s", word) and not re.match(r"""\s*['"|&;<>]""", word) for word in words[1:]
        )
        meanings = "-q means --quiet here, but --quote in GNU parallel, which changes this command"
        if has_phrase and not re.search(r"\s", words[0]):
            raise ValueError(f"{meanings}: write the one that you mean")
        shared.complain(ctx, f"warning: {meanings}. Write --quiet to avoid this warning")
    return text


def _has_short_q(ctx: click.Context) -> bool:
    typed = ctx.meta[ARGUMENTS][: -len(ctx.params["words"])]
    return ctx.get_parameter_source("quiet") is ParameterSource.COMMANDLINE and "--quiet" not in typed
