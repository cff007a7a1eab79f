"""Turns the command line of `zlb run` into a `CommandRun`, and refuses the parts of GNU parallel's that zlb lacks."""

import os
import re
from collections.abc import Iterable, Sequence, Sized
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options.run_options import GROUP_MAX, RunFlags
from zlb.cli.options.run_spellings import complete_line_counts, complete_project, read_escapes, resolve_alias
from zlb.core.devices import read_gpus
from zlb.core.errors import ZlbError
from zlb.core.labels import read_wanted_labels
from zlb.core.limits import SECOND
from zlb.drivers.system.gpus import refuse_gpu_variables
from zlb.workspace import CONDA_VARIABLE, INCLUDE_VARIABLE, UNUSED_CONDA, UNUSED_INCLUDES
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.cli.options.run_words import WordOptions
    from zlb.commands.line.placeholders import Item, PlaceholderSyntax
    from zlb.commands.submitter.items import ItemFormat, ItemList
    from zlb.commands.submitter.plan import CommandLine
    from zlb.commands.submitter.running import CommandRun, RunOptions
    from zlb.workspace.project.definition import Project

ARGUMENTS = "zlb.run_arguments"
"""The key in `click.Context.meta` of the command line as it was typed."""
ALTERNATIVES = {
    "-X -m --xargs": "group items with -N, as in -N 100",
    "-i --replace": "use -I {}",
    "-S --sshlogin --slf --sshloginfile": "run zlb peer on each machine, and see zlb help grid",
    "--halt-on-error": "use --halt",
    "--csv": "use --colsep ,",
    "--pipepart --pipe-part": "use --pipe, with the file on stdin",
    "--resume --resume-failed --retry-failed": "use --checkpoint FILE, from the first run on",
    "--results --files": "redirect the command's output, as in '(COMMAND) > {#}.out', or use --json",
    "--transfer --transferfile --tf --trc --basefile --bf --cleanup": "use --send and --return",
    "--memfree --memsuspend": "use --memory",
    "--rpl --er --bnr --dnr --bner": "use --plus, or bash as in 'f={}; echo \"${f/old/new}\"'",
    "--shuf": "pipe the items through shuf",
    "--delay": "limit the load with -j, or, to start one item a second without --detach, "
    'pipe the items through while read -r item; do echo "$item"; sleep 1; done',
}
"""For options of GNU parallel and xargs. A test follows each piece of advice."""
CONFLICTS = {
    ("echo", "json"): "each object has its command",
    ("max_lines", "null"): "group items with -N",
    ("max_lines", "delimiter"): "group items with -N",
    ("tagstring", "json"): "each object names its item",
    **dict.fromkeys(
        [("pipe", name) for name in ("null", "delimiter", "colsep", "header", "link", "no_run_if_empty")],
        "blocks are cut at newlines, and passed on unchanged",
    ),
    ("max_lines", "colsep"): "group rows with -N",
    ("max_lines", "header"): "group rows with -N",
    ("tag", "json"): "each object names its item",
    ("line_buffer", "json"): "each object has all the output of its item",
    ("line_buffer", "verify"): "output counts only once it was checked",
    ("line_buffer", "volunteers"): "what they print as they go is limited",
    ("line_buffer", "engine"): "a cluster returns output only at the end",
    ("local", "volunteers"): "",
    ("detach", "line_buffer"): "zlb logs -f shows each item as it ends",
    ("detach", "engine"): "a cluster has no keeper",
}


class RunCommand(shared.CliCommand):
    """The click command of `zlb run`, whose options end where the user's command begins."""

    allow_interspersed_args = False  # the command's own options are not ours

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[ARGUMENTS] = list(args)
        ctx.token_normalize_func = resolve_alias
        options = [param for param in self.params if isinstance(param, click.Option)]
        valued = {name for option in options if not option.is_flag for name in option.opts}
        try:
            rest = super().parse_args(ctx, complete_line_counts(complete_project(args), valued))
        except click.NoSuchOption as error:  # click would suggest a similar name, with another meaning
            text = f"{error.option_name} is not supported"
            for names, alternative in ALTERNATIVES.items():
                if error.option_name in names.split():
                    text += f": {alternative}"
            raise click.UsageError(text, ctx) from None
        option_count = len(args) - len(ctx.params.get("words") or ())
        ctx.params["words"] = tuple(args[option_count:])  # as they were before the completions
        return rest


def read_run(ctx: click.Context) -> CommandRun:
    """Raise `click.UsageError`, or `InputError` for a list."""
    from zlb.commands.submitter.items import split_words
    from zlb.commands.submitter.plan import CommandPlan
    from zlb.commands.submitter.running import CommandRun

    flags = RunFlags(ctx)
    try:
        words, lists = split_words(flags.words, flags.arg_file)
        _settle_options(ctx, words)
        options = _read_options(flags)
        read_input = _read_blocks if flags.pipe else _read_lists
        line, items = read_input(ctx, words, lists)
        line = line._replace(
            sends=flags.send,
            returns=flags.returns,
            shell=flags.shell or "",
            workdir=flags.workdir or "",
            env=flags.env,
            peer_paths=flags.peer_path,
            is_on_engine=bool(flags.engine),
            items_are_commands=not words,
            tag_text=os.fsdecode(read_escapes(flags.tagstring or "")),
        )
        plan = CommandPlan(line._replace(project=_read_project(ctx)))
        if options.halt and options.halt.is_percent and not isinstance(items, Sized):
            if line.is_piped:
                raise ValueError("--halt needs a count with --pipe, because the number of blocks is unknown")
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


def _settle_options(ctx: click.Context, words: Sequence[str]) -> None:
    """Rewrite the options whose meaning depends on others. `max_lines` then has only the meaning of xargs."""
    flags = RunFlags(ctx)
    if flags.line_count == 0:
        flags.line_count = 1
    if flags.max_lines:
        if flags.line_count:
            raise ValueError("-l and -L cannot be combined")
        is_like_xargs = not flags.pipe and _passes_words(ctx, words)
        if not is_like_xargs:
            flags.line_count = flags.max_lines
            flags.max_lines = None
    if flags.line_buffer and flags.keep_order:
        flags.line_buffer = False
        shared.complain(ctx, "warning: with -k, a command's lines are printed only when it has ended")


def _passes_words(ctx: click.Context, words: Sequence[str]) -> bool:
    """Return whether `--max-lines` splits lines into words, as in xargs."""
    from zlb.cli.options.run_words import has_loose_script

    return RunFlags(ctx).quote or _was_typed(ctx, "-L") or has_loose_script(words)


def _read_lists(
    ctx: click.Context, words: Sequence[str], lists: Sequence[ItemList]
) -> tuple[CommandLine, Iterable[Item]]:
    from zlb.cli.options.run_words import join_words
    from zlb.commands.submitter.items import read_items
    from zlb.commands.submitter.plan import CommandLine

    flags = RunFlags(ctx)
    if ctx.get_parameter_source("block") is ParameterSource.COMMANDLINE:
        raise ValueError("--block needs --pipe")
    if flags.line_count and flags.group_size is not None:
        raise ValueError("-l cannot be combined with -n or -N: leave it out")
    size = flags.line_count or flags.group_size
    if size and size > GROUP_MAX:
        raise ValueError(f"without --pipe, -N must be at most {GROUP_MAX}")
    word_options = _read_word_options(ctx, lists)
    text = join_words(words, word_options)
    _check_lists(flags, lists)
    names, items = read_items(lists, _read_format(ctx, text, word_options.may_be_xargs))
    is_split = flags.colsep is not None or word_options.has_max_lines
    width = _count_values(len(names), len(lists), is_split, size)
    return CommandLine(text, width, size is not None, _read_syntax(ctx, text, names, width)), items


def _read_blocks(
    ctx: click.Context, words: Sequence[str], lists: Sequence[ItemList]
) -> tuple[CommandLine, Iterable[Item]]:
    from zlb.cli.options.run_words import join_words
    from zlb.commands.submitter.blocks import BlockFormat, Blocks
    from zlb.commands.submitter.items import STDIN
    from zlb.commands.submitter.plan import CommandLine

    flags = RunFlags(ctx)
    if not words or [source.path for source in lists] != [STDIN] or os.isatty(0):
        raise ValueError("--pipe needs a command and data on stdin, but no list: zlb run --pipe wc -l < FILE")
    _check_lists(flags, lists)
    text = join_words(words, _read_word_options(ctx, ()))
    line = CommandLine(text, 0, syntax=_read_syntax(ctx, text, (), 0), is_piped=True)
    return line, Blocks(BlockFormat(flags.block, flags.group_size or 0, flags.line_count or 0))


def _was_typed(ctx: click.Context, *names: str) -> bool:
    """Return whether an option was given by one of these names. click does not tell synonyms apart."""
    arguments = ctx.meta[ARGUMENTS]
    for word in arguments[: len(arguments) - len(ctx.params["words"])]:
        cluster = re.match(r"-([0kqrtuv]*\w)", word)  # flags, and then an option that may have a value
        typed = [f"-{letter}" for letter in cluster[1]] if cluster else [word.partition("=")[0]]
        if set(typed) & set(names):
            return True
    return False


def _read_word_options(ctx: click.Context, lists: Sequence[ItemList]) -> WordOptions:
    from zlb.cli.options.run_words import WordOptions
    from zlb.commands.submitter.items import SEPARATORS

    flags = RunFlags(ctx)
    reads_like_xargs = len(lists) == 1 and set(SEPARATORS).isdisjoint(flags.words)
    has_xargs_option = _was_typed(ctx, "-P", "-n", "-l", "-L", "--max-procs", "--max-args", "--max-lines")
    has_replace = _was_typed(ctx, "-I")
    if flags.max_lines and (has_replace or flags.group_size is not None):
        raise ValueError("-L cannot be combined with -I, -n or -N: leave it out")
    return WordOptions(
        placeholder=flags.placeholder,
        quotes=flags.quote,
        has_short_q=_was_typed(ctx, "-q") and not _was_typed(ctx, "--quiet"),
        may_be_xargs=reads_like_xargs and has_xargs_option,
        has_replace=reads_like_xargs and has_replace,
        has_max_lines=bool(flags.max_lines),
    )


def _read_format(ctx: click.Context, text: str, may_be_xargs: bool) -> ItemFormat:
    from zlb.commands.submitter.items import ItemFormat

    flags = RunFlags(ctx)
    delimiter = flags.delimiter or (b"\0" if flags.null else b"")
    takes_lines = delimiter or flags.colsep or flags.header or _was_typed(ctx, "-I") or "{}" in text
    return ItemFormat(
        delimiter=delimiter,
        column_separator=flags.colsep,
        has_header=bool(flags.header),
        skips_blanks=flags.no_run_if_empty,
        links_all=flags.link,
        group_size=flags.group_size or flags.max_lines or flags.line_count or 1,
        continues_lines=bool(flags.line_count),
        splits_words=bool(flags.max_lines),
        may_be_words=may_be_xargs and not takes_lines,
    )


def _read_syntax(
    ctx: click.Context, text: str, names: tuple[str, ...], width: int | None
) -> PlaceholderSyntax:
    from zlb.commands.line.placeholders import PlaceholderSyntax, list_literals

    flags = RunFlags(ctx)
    syntax = PlaceholderSyntax(flags.placeholder, names, flags.plus)
    if ctx.get_parameter_source("placeholder") is ParameterSource.DEFAULT:
        return syntax
    syntax = syntax._replace(literals=list_literals(text, syntax, width))
    if width != 0 and not syntax.compile().search(text):
        cause = f"the command has no {syntax.whole}, so the item is appended"
        shared.complain(ctx, f"warning: {cause}: pass -N0 to leave it out, as xargs does")
    elif (flags.group_size or 0) > 1 and _was_typed(ctx, "-n", "--max-args"):
        shared.complain(
            ctx, "warning: -n groups items even with -I, unlike in xargs: write -N, or leave it out"
        )
    return syntax


def _count_values(columns: int, lists: int, is_split: bool, group_size: int | None) -> int | None:
    """Return `CommandLine.width`. Without a header, the number of `columns` is 0."""
    if group_size == 0:
        return 0
    if is_split and not columns:
        return None
    return (columns or lists) * (group_size or 1)


def _read_options(flags: RunFlags) -> RunOptions:
    from zlb.commands.submitter.running import RunOptions
    from zlb.maps.halting import parse_halt

    if flags.if_changed != "error" and flags.checkpoint is None:
        raise ValueError("--if-changed needs --checkpoint")
    if flags.keeper is not None and not flags.detach:
        raise ValueError("--keeper needs --detach")
    if flags.standby and not flags.detach:
        raise ValueError("--standby needs --detach")
    for pair, why in CONFLICTS.items():
        if all(getattr(flags, name) for name in pair):
            names = " and ".join(f"--{name.replace('_', '-')}" for name in pair)
            raise ValueError(f"{names} cannot be combined{why and ': '}{why}")
    if flags.verify is not None:
        _check_verification(flags.verify, flags.volunteers)
    if flags.gpus:
        refuse_gpu_variables(entry.partition("=")[0] for entry in flags.env)
    job_log, appends_to_log = _read_job_log(flags)
    return RunOptions(
        jobs=flags.jobs.commands,
        timeout=flags.timeout and flags.timeout / SECOND,
        tries=flags.retries,
        memory=flags.memory,
        cores=flags.cores,
        wait=flags.wait,
        halt=parse_halt(flags.halt),
        output_bytes_max=flags.max_output,
        checkpoint=flags.checkpoint,
        if_changed=flags.if_changed,
        volunteers=flags.volunteers,
        verify=flags.verify,
        keeps_order=flags.keep_order,
        is_live=flags.line_buffer,
        tags_lines=flags.tag or bool(flags.tagstring),
        gpus=read_gpus(flags.gpus or 0),
        labels=read_wanted_labels(flags.label or ()),
        echo_stream=_choose_echo_stream(flags),
        job_log=job_log,
        appends_to_log=appends_to_log,
        keeps_versions=not flags.no_undo,
    )


def _choose_echo_stream(flags: RunFlags) -> int:
    if flags.echo:
        return 1
    return 2 if flags.verbose else 0


def _read_job_log(flags: RunFlags) -> tuple[bytes, bool]:
    """Return the absolute path of `--joblog`, and whether a `+` asks to append to it."""
    if flags.joblog is None:
        return b"", False
    appends = flags.joblog.startswith("+")
    name = flags.joblog.removeprefix("+")
    if name == "-":
        raise ValueError("--joblog needs the name of a file, such as /dev/stderr")
    if appends and flags.detach:
        raise ValueError(
            "--joblog cannot append with --detach, because each zlb wait writes all lines: drop the +"
        )
    path = os.path.join(os.getcwd(), name)
    if flags.checkpoint and os.path.realpath(path) == os.path.realpath(flags.checkpoint):
        raise ValueError("--joblog and --checkpoint need different files")
    existing = path if os.path.exists(path) else os.path.join(os.path.dirname(path), ".")
    if os.path.isdir(path) or not os.access(existing, os.W_OK):
        raise ValueError(f"--joblog needs a file that can be written, not {name!r}")
    return os.fsencode(path), appends


def _check_verification(level: str, uses_volunteers: bool) -> None:
    from zlb.search.request import parse_call_verification

    try:
        _, share = parse_call_verification(level)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--verify") from None
    if share and not uses_volunteers:
        raise ValueError("--verify spot checks volunteers, so it needs --volunteers")


def _check_lists(flags: RunFlags, lists: Sequence[ItemList]) -> None:
    from zlb.commands.submitter.items import STDIN, read_separator

    paths = [source.path for source in lists]
    if flags.null and not any(paths):
        raise ValueError("-0 is for items on stdin or in files, not for those after :::")
    if paths.count(STDIN) > 1:
        raise ValueError("stdin can be only one of the lists")
    if STDIN in paths and os.isatty(0):
        raise ValueError("there are no items: list them after :::, or pipe them to stdin")
    if flags.header not in (None, ":"):
        raise ValueError(
            "only '--header :' is supported, which takes the names of columns from the first line"
        )
    if not flags.placeholder.strip():
        raise ValueError("-I needs the text that stands for the item")
    if flags.colsep is not None:
        read_separator(flags.colsep)


def _read_project(ctx: click.Context) -> Project | None:
    """Raise `click.UsageError`."""
    flags = RunFlags(ctx)
    if not flags.project:
        if flags.include:
            raise click.UsageError("--include adds to a project: pass --project too")
        if flags.conda:
            raise click.UsageError("--conda adds to a project: pass --project too")
        if flags.project is None and flags.conda is None and os.environ.get(CONDA_VARIABLE) == "1":
            warn_once(CONDA_VARIABLE, UNUSED_CONDA)
        if flags.project is None and os.environ.get(INCLUDE_VARIABLE):
            warn_once(INCLUDE_VARIABLE, UNUSED_INCLUDES)
        return None
    from zlb.workspace.project.definition import ProjectError, choose_project

    try:
        if flags.workdir:
            raise ProjectError(
                "a project cannot be combined with --workdir: items start in their copy of this directory"
            )
        return choose_project(flags.project, flags.volunteers, bool(flags.engine), flags.include, flags.conda)
    except ProjectError as error:
        if ctx.get_parameter_source("project") is ParameterSource.ENVIRONMENT:
            raise click.UsageError(
                f"ZLB_PROJECT: {error}. To run without a project, pass --project="
            ) from None
        raise click.UsageError(str(error)) from None
