"""Turns the options of `zlb submit` into a `SearchRequest`. Every mistake raises `click.UsageError`."""

import click

from zlb.cli.options.block_headers import TESTS_MAX, find_wrong_order, integer_spans
from zlb.cli.options.candidate_ranges import assign_ranges, describe_overlap
from zlb.cli.options.digest_lists import read_digest_file, suggest_hash
from zlb.cli.options.kernel_params import merge_params
from zlb.cli.options.reachable_peers import select_target
from zlb.cli.options.submit_options import SubmitFlags
from zlb.core import humanize
from zlb.core.config import Method, Scheme
from zlb.core.limits import TEXT_BYTES_MAX
from zlb.core.range_syntax import merge
from zlb.core.work import StopRule, is_named_task
from zlb.kernels import Kernel, KernelError, load_kernel
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.hashes.bitcoin import NONCE_AT, Versions, header_params, nbits_to_target
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.membership.grid_target import GridTarget
from zlb.search.key_space import choose_default_span
from zlb.search.puzzle_params import count_listed, normalize_params
from zlb.search.request import DEFAULT_KERNEL, SearchRequest

EASY_TARGET_TESTS = 16
"""A target that fewer tries meet is a mistake: its bytes are in reverse order, most likely."""

SHORT_TESTS = 2**24
"""Integers that a hit takes on average, a second's work or less: finding the lowest one costs next to nothing then, and
every machine gives the same answer."""

_HEADER_IMPLIES = {"algo": "sha256d", "encoding": "u32le", "match": "bitcoin"}
_GOALS = ("difficulty", "target", "nbits", "at_least", "digest", "digests")
_NBITS_TARGET_BYTES = 32
_HASH_FLAGS = (*_GOALS, "match", "encoding", "mask", "then", "prefix", "suffix")
_TRACKER_FLAGS = ("detach", "priority", "deadline")
_FILE_CONFLICTS = {
    "priority": "peers share their slots equally among the calls that search it",
    "deadline": "use --timeout, or add --detach",
}


def choose_target(flags: SubmitFlags) -> GridTarget:
    return select_target(flags.state_dir, flags.local, flags.peer, flags.tracker, flags.typed, flags.engine)


def load_kernel_file(flags: SubmitFlags) -> None:
    """Set `flags.file_kernel` if `--algo` names a file. Raise `click.UsageError` for options that do not suit that."""
    if flags.algo is not None and ".py" in flags.algo.lower():
        from zlb.cli.options.kernel_files import load_file_kernel

        flags.file_kernel = load_file_kernel(flags.algo)
    if flags.file_kernel is not None:
        for name, why in _FILE_CONFLICTS.items():
            if name in flags.typed and name not in _list_tracker_flags(flags):
                raise click.UsageError(f"--{name} and a kernel file cannot be combined: {why}")
        if flags.certificate is not None:
            raise click.UsageError("--certificate needs an installed kernel, which zlb verify can load")
    elif "volunteers" in flags.typed and not is_named_task(flags.algo or ""):
        raise click.UsageError("--volunteers is for a kernel file: other searches use volunteers anyway")


def _list_tracker_flags(flags: SubmitFlags) -> tuple[str, ...]:
    """Return the options for trackers that this search can have."""
    if flags.file_kernel is None:
        return _TRACKER_FLAGS
    return ("detach", "deadline") if flags.is_held else ()


def needs_tracker(flags: SubmitFlags) -> bool:
    return not flags.typed.isdisjoint(_TRACKER_FLAGS)


def drop_tracker_options(flags: SubmitFlags, target: GridTarget) -> list[str]:
    """Clear options from the environment that need trackers if there are none, and return a warning for each.

    Raise `click.UsageError` if the command line asks for such a thing.
    """
    usable = _list_tracker_flags(flags)
    if flags.checkpoint is not None and usable:
        _refuse_checkpoint_at_trackers(flags, target)
    ignored = {
        name: _FILE_CONFLICTS["priority"] if name == "priority" else "a kernel file needs --detach itself"
        for name in _TRACKER_FLAGS
        if name in flags.from_environment and name not in usable
    }
    if not target.trackers:
        for name in usable:
            if name in flags.typed:
                remedy = (
                    "start one with zlb-tracker (on another machine, add --listen 'tcp://*:7101'), "
                    "or add some with zlb grid add --tracker HOST..."
                )
                found = "" if target.is_named else f", because none was found: {remedy}"
                raise click.UsageError(f"--{name} needs --tracker{found}")
            if name in flags.from_environment and (name != "detach" or flags.detach):
                ignored[name] = f"--{name} needs --tracker"
    return _drop(flags, ignored)


def _refuse_checkpoint_at_trackers(flags: SubmitFlags, target: GridTarget) -> None:
    """Name the option or variable with which the user has asked for trackers."""
    causes = [f"--{name}" for name in ("tracker", *_TRACKER_FLAGS) if name in flags.typed]
    if target.trackers:
        causes.append("ZLB_TRACKERS" if "tracker" in flags.from_environment else "a tracker")
    if causes:
        raise click.UsageError(
            f"--checkpoint and {causes[0]} cannot be combined: trackers keep the progress themselves"
        )


def drop_hash_options(flags: SubmitFlags) -> list[str]:
    """Clear hash options from the environment if the kernel does not hash, and return a warning for each."""
    if flags.algo is None or (flags.file_kernel is None and _hashes(flags.algo)):
        return []
    of_hashes = [name for name in _HASH_FLAGS if name in flags.from_environment]
    return _drop(flags, dict.fromkeys(of_hashes, f"kernel {flags.algo} does not hash"))


def _drop(flags: SubmitFlags, ignored: dict[str, str]) -> list[str]:
    for name in ignored:
        setattr(flags, name, False if name == "detach" else None)
    return [f"ignoring ZLB_{name.upper()}: {why}" for name, why in ignored.items()]


def refuse_conflicts(flags: SubmitFlags) -> None:
    """Raise `click.UsageError` for options that contradict each other, or a name that cannot be shown."""
    if flags.detach and flags.timeout is not None:
        raise click.UsageError("--timeout and --detach cannot be combined; --deadline limits the job itself")
    if flags.checkpoint is not None and flags.certificate is not None:
        raise click.UsageError(
            "--checkpoint and --certificate cannot be combined: a certificate covers one run"
        )
    if flags.scheme[0] is Scheme.ROUND_TRIP and flags.chunk is not None:
        raise click.UsageError(
            "--chunk and --scheme round-trip cannot be combined: that scheme sets the size"
        )
    if flags.name is not None:
        if len(flags.name) > TEXT_BYTES_MAX:
            raise click.UsageError(f"--name has {len(flags.name)} characters; the limit is {TEXT_BYTES_MAX}")
        if not flags.name.isprintable():
            raise click.UsageError(f"--name {flags.name!a} contains characters that cannot be printed")


def make_request(flags: SubmitFlags, target: GridTarget) -> tuple[SearchRequest, str]:
    """Return what is to be searched, and a warning if it is probably not what the user meant. See `place_request`."""
    kernel, name, params = choose_kernel(flags)
    try:
        params, chosen = assign_ranges(kernel, params, flags.range)
        ranges, overlapped = merge(chosen or (choose_default_span(params, isinstance(kernel, HashKernel)),))
    except KernelError as error:
        raise click.UsageError(str(error)) from None
    header = None
    spans = ranges
    if flags.header is not None:
        header = Versions(flags.header[:NONCE_AT], flags.roll_version or 1)
        if flags.roll_version is not None:
            spans = integer_spans(header, ranges)
    try:
        rule, _ = choose_stop_rule(flags, is_short=False, listed=0)
        request = SearchRequest.create(target, flags.file_kernel or name, params, spans, rule)
        tries = request.tests_per_hit
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    is_short = request.hashes and tries is not None and tries <= SHORT_TESTS
    rule, hits_wanted = choose_stop_rule(flags, is_short, count_listed(kernel, params))
    request = request._replace(
        job=request.job._replace(rule=rule, hits_wanted=hits_wanted),
        ranges=ranges,
        name=flags.name,
        timeout_ns=flags.timeout,
        certificate=flags.certificate,
        checkpoint=flags.checkpoint,
        header=header,
    )
    if flags.checkpoint or (rule.is_ranked and not flags.detach):  # then an interrupt saves one unasked
        from zlb.search.copies.kernel_digests import digest_kernel

        request = request._replace(code=digest_kernel(kernel, flags.if_changed))
    warnings = [describe_overlap(kernel, params)] if overlapped else []
    if flags.target is not None and isinstance(kernel, HashKernel):
        warnings += _doubt_target(kernel, params, flags.target)
    return request, "; ".join(warnings)


def place_request(request: SearchRequest, target: GridTarget, flags: SubmitFlags) -> SearchRequest:
    """Give the request its final target together with its options, which depend on that.

    Lower the default verification if it is needless or unsupported. Never lower an explicit level.
    """
    request = request._replace(target=target, options=flags.search_options)
    request = request.with_options(is_detached=flags.detach, rest_of=flags.rest_of or "")
    is_explicit = "verify" in flags.typed | flags.from_environment
    method = request.options.verify
    text = request.options.verify_text
    if method is Method.QUORUM and not request.target.endpoints:
        where = "a local search" if request.target.engine is None else "an engine"
        raise click.UsageError(f"--verify {text} needs --peer or --tracker: {where} has no second peer")
    if flags.is_held and method is Method.SHARES and request.can_verify(method):
        why = "the keeper of a detached kernel file checks no samples"
        if is_explicit:
            raise click.UsageError(f"--verify {text}: {why}; use --verify quorum:2 to search on two peers")
        return request
    if flags.file_kernel is not None and (method is Method.SPOT or not is_explicit):
        return _choose_file_verification(request, flags)
    if request.can_verify(method):
        if is_explicit or flags.lend:
            return request
        return request.drop_needless_samples()
    why = f"kernel {request.job.kernel} has no test samples, so only its hits can be checked"
    if is_explicit:
        raise click.UsageError(f"--verify {text}: {why}; use --verify quorum:2 to search on two peers")
    return request.without_samples()


def _choose_file_verification(request: SearchRequest, flags: SubmitFlags) -> SearchRequest:
    """The slices of a file are calls, whose spot checks need no samples."""
    method = request.options.verify
    if method is Method.SPOT and not (flags.volunteers and request.target.endpoints):
        raise click.UsageError("--verify spot checks volunteers, so it needs --volunteers and a grid")
    if method is Method.SPOT:  # which concerns only peers
        return request.with_options(confirms_volunteers=True)
    return request if request.can_verify(method) else request.without_samples()


def _hashes(kernel: str) -> bool:
    """Return whether that kernel hashes. An unknown one is reported later, with the installed ones."""
    try:
        return isinstance(load_kernel(kernel), HashKernel)
    except KernelError:
        return True


def _doubt_target(kernel: HashKernel, params: dict[str, object], target: bytes) -> list[str]:
    """Warn of a target that nearly every digest meets, or none, as one does whose bytes are in reverse order."""
    tests, reversed_tests = (
        kernel.tests_per_hit(params | {"target": order}) for order in (target, target[::-1])
    )
    if EASY_TARGET_TESTS <= tests <= TESTS_MAX:
        return []
    doubt = f"{'nearly every' if tests < EASY_TARGET_TESTS else 'no'} digest meets this target"
    if EASY_TARGET_TESTS <= reversed_tests <= TESTS_MAX:
        doubt += f"; its bytes seem to be in reverse order, as in getwork: --target {target[::-1].hex()}"
    return [doubt]


def choose_kernel(flags: SubmitFlags) -> tuple[Kernel, str, dict[str, object]]:
    """Return the kernel, its name and its parameters. Raise `click.UsageError`."""
    kernel, name, params = _read_header(flags) if flags.header is not None else _read_parts(flags)
    if not isinstance(kernel, HashKernel):
        return kernel, name, params
    chain = read_chain(name, then=flags.then)
    length = chain.digest_bits // 8
    if flags.at_least is not None:
        params["at_least"] = flags.at_least.ljust(length, b"\0")
        if params.get("match") == "leading":  # the kernel's default, for which it has no name
            del params["match"]
    _require_lengths(flags, chain.stages[-1].name if flags.then else name, length)
    _require_byte_order(flags, name)
    try:
        return kernel, name, normalize_params(kernel, params)
    except KernelError as error:
        raise click.UsageError(str(error)) from None


def choose_stop_rule(flags: SubmitFlags, is_short: bool, listed: int) -> tuple[StopRule, int]:
    """Return the rule, and how many hits end the job; 0 is no limit. Short searches find the lowest hit.

    A search for so many `listed` digests ends when each is found.
    """
    names = [name for name in ("first", "lowest", "count", "all", "best", "records") if getattr(flags, name)]
    if len(names) > 1:
        raise click.UsageError(f"{_join_options(names)} cannot be combined")
    if flags.count:
        return StopRule.COUNT, flags.count
    if listed and not names:
        return StopRule.COUNT, listed
    if flags.all or flags.best or flags.records:
        return StopRule(names[0]), 0
    if flags.lowest:
        return StopRule.LOWEST, 1
    if is_short and not flags.first:
        return StopRule.LOWEST, 1
    return StopRule.FIRST, 1


def _read_parts(flags: SubmitFlags) -> tuple[Kernel, str, dict[str, object]]:
    """Only what was given becomes a parameter: defaults are the kernel's own."""
    name = flags.algo or DEFAULT_KERNEL
    kernel = flags.file_kernel or _load_kernel(name, flags)
    goal = _read_goal(flags, name)
    if flags.file_kernel is not None:
        name = kernel.name
    if not (goal or flags.best or flags.records) and isinstance(kernel, HashKernel):
        raise click.UsageError(
            "the search has no goal: "
            "give --difficulty, --digest, --target, --at-least, --nbits, --best or a block --header"
        )
    if flags.roll_version is not None:
        raise click.UsageError("--roll-version needs --header")
    affixes = {
        key: getattr(flags, key) for key in ("encoding", "match", "prefix", "suffix", "times", "then", "mask")
    }
    options = goal | {key: value for key, value in affixes.items() if value is not None}
    params = merge_params(
        options, flags.param, kernel.parameter_types if isinstance(kernel, FunctionKernel) else {}
    )
    if "target" in goal:
        params.setdefault("match", "bitcoin")
    return kernel, name, params


def _read_header(flags: SubmitFlags) -> tuple[Kernel, str, dict[str, object]]:
    """A header sets kernel, encoding and match, and its target unless another goal was named."""
    assert flags.header is not None
    for key, implied in _HEADER_IMPLIES.items():
        if getattr(flags, key) not in (None, implied):
            raise click.UsageError(f"--header means --{key} {implied}, not {getattr(flags, key)}")
    for key in ("prefix", "suffix", "times", "then", "mask"):
        if getattr(flags, key) is not None:
            raise click.UsageError(
                f"--{key} and --header cannot be combined: the header is the whole message"
            )
    if mistake := find_wrong_order(flags.header):
        raise click.UsageError(f"--header: {mistake}")
    name = _HEADER_IMPLIES["algo"]
    goal = _read_goal(flags, name)
    is_ranked = flags.best or flags.records
    if goal or is_ranked:  # the target in the header is ignored, and need not make sense
        params: dict[str, object] = {"prefix": flags.header[:NONCE_AT], "encoding": "u32le", **goal}
        if "difficulty" in goal or "target" in goal or flags.match is not None or not goal:
            params["match"] = "bitcoin"
    else:
        try:
            params = header_params(flags.header)
        except KernelError as error:
            raise click.UsageError(f"--header: {error}") from None
    if flags.roll_version is not None:
        params["versions"] = flags.roll_version
    return _load_kernel(name, flags), name, params


def _load_kernel(name: str, flags: SubmitFlags) -> Kernel:
    """Return the kernel. Those that hash have an option for each parameter, and take none by --param."""
    try:
        kernel = load_kernel(name)
    except KernelError as error:
        raise click.UsageError(str(error)) from None
    if flags.param and isinstance(kernel, HashKernel):
        raise click.UsageError(
            f"--param is for other kernels: {kernel.name} has --difficulty, --prefix and other options"
        )
    return kernel


def _read_goal(flags: SubmitFlags, kernel: str) -> dict[str, object]:
    """Return the parameter that says which digests are hits; nothing if none was given."""
    names = [key for key in _GOALS if getattr(flags, key) is not None]
    if len(names) > 1 and names != ["digest", "digests"]:
        raise click.UsageError(f"{_join_options(names)} cannot be combined")
    if flags.at_least is not None and flags.match == "trailing":
        raise click.UsageError("--match trailing and --at-least cannot be combined")
    if flags.digest or flags.digests:
        if flags.match is not None:
            raise click.UsageError(f"--match and --{names[0]} cannot be combined")
        return _read_digests(flags, kernel)
    if flags.nbits is not None:
        try:
            return {"target": nbits_to_target(int.from_bytes(flags.nbits, "big"))}
        except KernelError as error:
            raise click.UsageError(f"--nbits: {error}") from None
    return {name: getattr(flags, name) for name in names}


def _read_digests(flags: SubmitFlags, kernel: str) -> dict[str, object]:
    """A single digest is no list: it is searched faster."""
    typed = flags.digest or ()
    if kernel not in HASHES:
        if flags.digests is not None:
            raise click.UsageError(f"--digests needs a built-in hash: {', '.join(HASHES)}")
        if len(typed) > 1:
            raise click.UsageError(f"kernel {kernel} takes one --digest; several need a built-in hash")
        return {"digest": typed[0]}
    digests = set(typed)
    has_partial = any(isinstance(digest, str) for digest in digests)
    if flags.digests and has_partial:
        raise click.UsageError("--digests and a partial digest cannot be combined")
    if len(digests) > 1 and (has_partial or len(set(map(len, digests))) > 1):
        raise click.UsageError(
            "only whole digests of one length can be searched together: run a search for each"
        )
    for file in flags.digests or ():
        digests |= read_digest_file(file, read_chain(kernel, then=flags.then).digest_bits // 8)
    return {"digests": digests} if len(digests) > 1 else {"digest": digests.pop()}


def _require_lengths(flags: SubmitFlags, last_hash: str, length: int) -> None:
    """Report a wrong length in hex digits, as it was typed, where the kernel would count bytes."""
    digest = flags.digest[-1] if flags.digest else None
    for key, value in ("target", flags.target), ("digest", digest):
        if isinstance(value, bytes) and len(value) != length:
            hint = "" if flags.then else suggest_hash(value)
            if not hint and key == "digest" and len(value) < length:
                hint = f"; to match a prefix, write {value.hex()[:16]}..."
            wanted = f"{last_hash} needs {2 * length} hex digits"
            raise click.UsageError(f"--{key}: {wanted}, not {2 * len(value)}{hint}")
    if flags.nbits is not None and length != _NBITS_TARGET_BYTES:
        raise click.UsageError(
            f"--nbits needs a kernel with digests of {_NBITS_TARGET_BYTES} bytes, like sha256"
        )


def _require_byte_order(flags: SubmitFlags, kernel: str) -> None:
    """Refuse a bound for which both byte orders are in use. Bitcoin's own hash and Nano's are read backwards."""
    if flags.match is not None:
        return
    if flags.target is not None and kernel != _HEADER_IMPLIES["algo"]:
        option, backwards = "--target", "Bitcoin"
    elif flags.at_least is not None and kernel == "blake2b-64":
        option, backwards = "--at-least", "Nano"
    else:
        return
    raise click.UsageError(
        f"{option} is ambiguous: add --match leading to compare the digest as it is printed, "
        f"or --match bitcoin to read it backwards, as {backwards} does"
    )


def _join_options(names: list[str]) -> str:
    """Return options as people write them: `--a, --b and --c`."""
    return humanize.join_words([f"--{name}" for name in names]).replace("_", "-")
