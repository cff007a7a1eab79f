"""Says how a search at the trackers goes on: by `zlb retry`, or else as a new job for what is left of it.

A new job is needed only if the trackers are lost, or have no room for more hits. Its command is built from what they
know of the search. Without trackers, `resume_command.py` repeats the running `zlb submit` instead.
"""

import json
import re
from contextlib import suppress
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from zlb.cli.options.command import RAW_VALUES, chosen_state_dir
from zlb.cli.options.invocation import spell_option, suggest
from zlb.cli.options.kernel_files import has_kernel_file
from zlb.cli.options.kernel_params import write_exact_param
from zlb.cli.output.resume_command import spell_ranges
from zlb.core import humanize
from zlb.core.config import Method, Scheme, SearchOptions
from zlb.core.held_searches import is_held
from zlb.core.limits import PRIORITY_DEFAULT
from zlb.core.work import UNKNOWN_WORK, WRONG_RECORDS, StopRule, is_named_task
from zlb.drivers.system.shell import is_portable, with_variables
from zlb.kernels.hashes.puzzles.masks import MASK_MARK, spell_mask
from zlb.protocols.tracker.commands import DEADLINE_PASSED, OVERFLOWS, Status
from zlb.protocols.tracker.job_state import State
from zlb.protocols.tracker.queries import LOOSE_MAX, JobLine
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.search.request import SearchRequest
from zlb.search.search_notes import SearchNotes
from zlb.wire import values

if TYPE_CHECKING:
    from zlb.api.catalog.handles import JobDetails

NO_FILE = "FILE.py"


class Unspellable(Exception):
    """Raised for a search that `zlb submit` cannot describe."""


def describe_continuation(details: JobDetails) -> list[str]:
    """Return the line `to continue:`, after any that say what it needs or lacks."""
    request = details.request
    line = details.entry.line
    if request is None:
        return []
    if details.may_retry or details.entry.state.state is State.STOPPED:
        return describe_retry(request, line, details.need_of_kernel)
    if line.detail in OVERFLOWS and details.progress is not None:
        return _describe_new_job(request, details.progress, line.hits)
    return []


def describe_retry(request: SearchRequest, line: JobLine, need_of_kernel: str = "") -> list[str]:
    """The line names a kernel only if the stored one cannot be used, or has failed."""
    if WRONG_RECORDS in line.detail:
        return []
    retry = suggest_here("retry", line.job)
    algo = _locate_file(request) if is_held(line.kernel) else line.kernel
    with_kernel = suggest_here("retry", line.job, "--algo", algo)
    if need_of_kernel:
        need = f"{need_of_kernel}, so {humanize.text(algo)} must define the same kernel, and start no search"
        return [need, f"to continue: {with_kernel}"]
    if not (request.has_users_kernel and _may_be_kernels_fault(line)):
        return [f"to continue: {retry}"]
    if is_held(line.kernel) and not has_kernel_file(algo):
        return [f"if you correct its kernel, add --algo {NO_FILE}", f"to continue: {retry}"]
    return [f"first correct {humanize.text(algo)}, or leave out --algo", f"to continue: {with_kernel}"]


def _may_be_kernels_fault(line: JobLine) -> bool:
    return line.status is Status.FAILED and line.detail != DEADLINE_PASSED and UNKNOWN_WORK not in line.detail


def _describe_new_job(request: SearchRequest, progress: SearchCheckpoint, hits: int) -> list[str]:
    job = request.job.id
    if not _has_rest(request, progress, hits):
        return []
    try:
        command = _spell_command(request, spell_ranges(chosen_state_dir(), job, progress.remaining), hits)
    except Unspellable as error:
        return [
            f"no command continues it, because {error}; with --json, zlb status lists the remaining ranges"
        ]
    may_repeat = len(progress.hits) >= LOOSE_MAX  # the trackers name no more of those in the ranges
    which = "further hits, and may repeat some" if may_repeat else "only further hits"
    if request.job.rule.is_ranked:
        which = "hits that only beat each other"
    return [
        f"a new job reports {which}; {suggest_here('result', job)} prints these",
        f"to continue: {command}",
    ]


def describe_rest(request: SearchRequest, progress: SearchCheckpoint | None, hits: int) -> dict[str, object]:
    """Return the JSON fields. Their command needs no file of this machine but the kernel's, so they are a backup."""
    remaining = progress.remaining if progress and _has_rest(request, progress, hits) else ()
    command = None
    if remaining:
        with suppress(Unspellable):  # the text says why
            command = _spell_command(request, [f"{start}:{stop}" for start, stop in remaining], hits)
    return {"remaining": [[str(start), str(stop)] for start, stop in remaining], "continue": command}


def _has_rest(request: SearchRequest, progress: SearchCheckpoint, hits: int) -> bool:
    job = request.job
    has_enough = job.rule in (StopRule.FIRST, StopRule.COUNT) and hits >= job.hits_wanted
    return bool(progress.remaining) and not has_enough and not is_named_task(job.kernel)


def _spell_command(request: SearchRequest, ranges: list[str], hits: int) -> str:
    if request.rolled is not None:
        raise Unspellable("with rolled versions, --range means nonces")
    job = request.job
    words = [*_spell_kernel(request), *(word for text in ranges for word in ("--range", text))]
    words += ["--count", str(job.hits_wanted - hits)] if job.rule is StopRule.COUNT else [f"--{job.rule}"]
    words += _spell_options(request.options, is_held(job.kernel))
    if request.name:
        words += ["--name", request.name]
    if request.options.priority != PRIORITY_DEFAULT:
        words += ["--priority", str(request.options.priority)]
    if request.options.within_ns:
        words += ["--deadline", _spell_duration(request.options.within_ns)]
    if request.options.certified:
        words += ["--certificate", f"after-{job.id}.certificate"]
    return suggest_here("submit", *words, "--rest-of", job.id, "--detach")


def _spell_kernel(request: SearchRequest) -> list[str]:
    if request.hashes:
        return ["--algo", request.job.kernel, *_spell_hash(request.params)]
    words = ["--algo", _locate_file(request) if is_held(request.job.kernel) else request.job.kernel]
    for name, value in values.unpack(request.job.params).items():  # the kernel may not be installed here
        try:
            words += ["--param", write_exact_param(name, value)]
        except ValueError:
            raise Unspellable(f"--param cannot express its parameter {json.dumps(name)}") from None
    return words


def _locate_file(request: SearchRequest) -> str:
    """On another machine, the submitter's path may be anybody's file. Only its last part is used there."""
    file = request.options.kernel_file
    if not file:
        return NO_FILE
    is_own = SearchNotes(request.target.state_dir).is_own(request.job.id)
    return file if is_own else re.split(r"[/\\]", file)[-1]


def _spell_hash(params: dict[str, object]) -> list[str]:
    words = []
    for name, value in params.items():
        flag = "--" + name.replace("_", "-")
        match name, value:
            case "ranked", _:  # the stop rule implies it
                pass
            case "digests", list(digests):
                words += [word for digest in digests for word in ("--digest", digest.hex())]
            case "encoding", str(text) if text.startswith(MASK_MARK):
                words += ["--mask", spell_mask(text.removeprefix(MASK_MARK))]
            case "at_least", bytes(bound) if "match" not in params:
                words += [flag, bound.hex(), "--match", "leading"]
            case (("prefix" | "suffix"), bytes(content)):
                words += [flag, _spell_bytes(content)]
            case _, bytes(content):
                words += [flag, content.hex()]
            case _, int() | str():
                words += [flag, str(value)]
    return words


def _spell_bytes(content: bytes) -> str:
    is_text = content.isascii() and is_portable(content.decode())
    return f"text:{content.decode()}" if is_text else f"hex:{content.hex()}"


def _spell_options(options: SearchOptions, is_sent: bool) -> list[str]:
    words = ["--volunteers"] if options.uses_volunteers else []
    if options.lends:
        words.append("--lend")
    if options.call_verify.startswith(Method.SPOT):  # only Python takes a share
        words += ["--verify", Method.SPOT]
    elif options.call_verify not in ("", Method.NONE):
        words += ["--verify", options.call_verify]
    elif not (is_sent or options.confirms_volunteers) and options.verify is not Method.SHARES:
        words += ["--verify", options.verify_text]
    if options.chunk_ns or options.chunk_count:
        words += ["--chunk", str(options.chunk_count or _spell_duration(options.chunk_ns))]
    if options.scheme is Scheme.ROUND_TRIP:
        words += ["--scheme", f"round-trip:{options.seed_factor:.9f}".rstrip("0").rstrip(".")]
    return words


def _spell_duration(duration_ns: int) -> str:
    return f"{duration_ns // 10**9}.{duration_ns % 10**9:09}".rstrip("0").rstrip(".") + "s"


def suggest_here(*words: str) -> str:
    """Return a command with the trackers and the state directory of the running one, as those were given."""
    ctx = click.get_current_context()
    variables, options = {}, []
    for param in ctx.command.params:
        if not (isinstance(param, click.Option) and param.name in ("tracker", "state_dir")):
            continue
        source = ctx.get_parameter_source(param.name)
        if source is ParameterSource.COMMANDLINE:
            options += spell_option(param, ctx.meta[RAW_VALUES][param.name])
        elif source is ParameterSource.ENVIRONMENT:
            variables[str(param.envvar or f"ZLB_{param.name.upper()}")] = (
                param.resolve_envvar_value(ctx) or ""
            )
    return with_variables(variables, suggest(*words, *options))
