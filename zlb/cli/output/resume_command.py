"""Builds the command that continues an interrupted search."""

import hashlib
import itertools
from collections.abc import Sequence
from pathlib import Path

import click
from click.core import ParameterSource

from zlb.cli.options.command import RAW_VALUES
from zlb.cli.options.invocation import spell_option, suggest
from zlb.cli.options.standard_input import is_stdin
from zlb.core.events import JobEnded
from zlb.core.ids import Span
from zlb.core.limits import RESUME_RANGES_MAX
from zlb.core.work import WRONG_RECORDS, StopRule
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.shell import is_portable, with_variables
from zlb.kernels import OWN
from zlb.kernels.candidates import PARAMETER, RangeTuples
from zlb.search.candidate_params import recall_candidates
from zlb.search.checkpoint_file import CheckpointError, SearchCheckpoint, make_automatic_folder


def is_worth_continuing(ended: JobEnded) -> bool:
    """After a failure at the very start, the command to continue would be the one that was just typed."""
    if WRONG_RECORDS in ended.detail:
        return False
    return ended.status == "cancelled" or (ended.status == "failed" and ended.done > 0)


def print_resumption(
    checkpoint: SearchCheckpoint, hits: int, may_edit_kernel: bool = False, is_new_job: bool = False
) -> None:
    """The line bypasses the screen, which would shorten the keys in endpoints.

    `is_new_job` is for a search at the trackers that has no room for more hits.
    """
    ctx = click.get_current_context()
    if line := describe_resumption(ctx, checkpoint, hits, may_edit_kernel, is_new_job):
        if any(map(is_stdin, (ctx.params["words"], *ctx.params["digests"]))):
            click.echo("continuing needs the same list on standard input", err=True)
        click.echo(line, err=True)


def describe_resumption(
    ctx: click.Context,
    checkpoint: SearchCheckpoint,
    hits: int,
    may_edit_kernel: bool,
    is_new_job: bool = False,
) -> str:
    """Return a line with the command that continues after `hits` were printed; empty if nothing is left.

    If `--range` cannot express what is left, save a checkpoint in the state directory and name that. But if the
    user `may_edit_kernel` first, a checkpoint would be refused as that of another search.
    """
    job, remaining = checkpoint.job, checkpoint.remaining
    changes: dict[str, object] = {}
    if checkpoint.path is not None and not may_edit_kernel:
        return f"to continue: {_rebuild_command(ctx, changes)}"
    if not remaining or checkpoint.is_ordered or (job.rule.is_ranked and (may_edit_kernel or is_new_job)):
        return ""
    # A word list has no --range. With rolled versions, it means nonces rather than the job's integers.
    # A ranked search needs its earlier hits.
    needs_file = (
        ctx.params["words"] is not None or ctx.params["roll_version"] is not None or job.rule.is_ranked
    )
    tracker_options = [
        name for name in ("tracker", "priority", "deadline") if ctx.params[name] not in (None, ())
    ]
    # Those options exclude --checkpoint. A user's kernel was not digested, so the file could not reveal an edit.
    prefers_file = len(remaining) > RESUME_RANGES_MAX and not tracker_options and job.kernel in OWN
    if checkpoint.has_all_hits and (needs_file or prefers_file) and not may_edit_kernel:
        try:
            checkpoint.save_automatically(ctx.params["state_dir"])
        except (CheckpointError, OSError) as error:
            return f"the search cannot be continued: {error}"
        changes = {"checkpoint": checkpoint.path, "certificate": None}
        if ctx.params["words"] is None:
            changes |= dict.fromkeys(tracker_options)
    elif needs_file:
        return "with this many hits, the search can only be continued if it has a --checkpoint"
    else:
        changes["range"] = spell_ranges(ctx.params["state_dir"], job.id, remaining)
        tuples = recall_candidates(job.kernel, job.params)
        if isinstance(tuples, RangeTuples):  # with this parameter, `--range` selects indices
            given = [f"{one.name}={one.text}" for one in ctx.params["param"] if one.name != PARAMETER]
            changes["param"] = [*given, f"{PARAMETER}={tuples.text}"]
        if is_new_job:
            changes["rest_of"] = job.id
        if job.rule is StopRule.COUNT:
            changes["count"] = job.hits_wanted - hits
        for name in "certificate", "checkpoint":  # each covers the first part, and must not be overwritten
            if ctx.params[name] is not None:
                changes[name] = _find_unused_name(ctx.params[name])
    return f"to continue: {_rebuild_command(ctx, changes)}"


def spell_ranges(state_dir: Path, job: str, spans: Sequence[Span]) -> list[str]:
    """Return the values of `--range`. Many go into a file in the state directory, if that can be written."""
    texts = [f"{start}:{stop}" for start, stop in spans]
    if len(texts) <= RESUME_RANGES_MAX:
        return texts
    content = "".join(f"{text}\n" for text in texts).encode()
    # An open job has other ranges each time, and the command of each must stay valid. Clients choose ids freely.
    name = f"{hashlib.sha256(job.encode() + content).hexdigest()[:16]}.ranges"
    try:
        path = make_automatic_folder(state_dir) / name
        replace_file(path, content, 0o600)
    except OSError:  # the command is only longer then
        return texts
    return [f"@{path.absolute()}"]


def _find_unused_name(path: Path) -> Path:
    names = (path.with_stem(f"{path.stem}-{number}") for number in itertools.count(2))
    return next(name for name in names if not name.exists())


def _rebuild_command(ctx: click.Context, changes: dict[str, object]) -> str:
    """Return the running command with some options replaced, or removed by None.

    Variables are repeated as assignments, since they may have been set for this command alone.
    """
    variables, arguments = {}, []
    for param in ctx.command.params:
        assert isinstance(param, click.Option)
        name = param.name or ""
        source = ctx.get_parameter_source(name)
        if source is ParameterSource.ENVIRONMENT:
            text = "" if name in changes else param.resolve_envvar_value(ctx) or ""
            variables[str(param.envvar or f"ZLB_{name.upper()}")] = text
        if name in changes:
            arguments += spell_option(param, changes[name])
        elif source is ParameterSource.COMMANDLINE:
            raw = ctx.meta[RAW_VALUES][name]
            if name in ("prefix", "suffix") and not _can_be_repeated(raw):
                raw = f"hex:{ctx.params[name].hex()}"
            arguments += spell_option(param, raw)
    return with_variables(variables, suggest("submit", *arguments))


def _can_be_repeated(text: str) -> bool:
    """Return False for text that shells would change, and for `@FILE` of a stream that has been consumed."""
    is_stream = text.startswith("@/dev/") or (text.startswith("@") and not Path(text[1:]).is_file())
    return is_portable(text) and not is_stream
