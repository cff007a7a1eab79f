"""The options of `zlb submit`. Each is declared once, at the attribute that holds its value."""

import builtins
import re
from collections.abc import Mapping
from pathlib import Path
from typing import IO

import click
from click.core import ParameterSource

from zlb.cli.options import command as shared
from zlb.cli.options import puzzle_types, types, web_options
from zlb.cli.options.block_headers import HeaderType
from zlb.cli.options.command import OutputOptions, flag, shared_flag
from zlb.cli.options.hash_on import hash_on_option
from zlb.cli.options.kernel_params import Given, ParamType
from zlb.cli.options.puzzle_examples import print_examples
from zlb.cli.options.range_files import RangesType, join_ranges
from zlb.cli.options.simd import simd_option
from zlb.cli.options.standard_input import FileOrStdin, refuse_second_reader
from zlb.cli.options.typed_puzzle import TypedPuzzleType
from zlb.core.config import Method, Scheme, SearchOptions
from zlb.core.ids import Endpoint, Span
from zlb.core.limits import PRIORITY_DEFAULT, PRIORITY_MAX
from zlb.core.range_syntax import RangeError, parse_integer
from zlb.kernels import Kernel
from zlb.search.request import parse_verification

SEARCH, STOP, RUN, WHERE, OUTPUT = "What to search", "When to stop", "How to run", "Where", "Output"
BROWSERS = "Browser volunteers"
ROUND_TRIP_FACTOR_MAX = 4


class ChunkType(types.TextType[tuple[int, int]]):
    """A duration with its unit (`250ms`) or a number of integers (`1e6`, `4Mi`)."""

    name = "dur|n"

    def parse(self, text: str) -> tuple[int, int]:
        """Return the duration in ns and the number of integers. One of them is 0."""
        duration_ns = types.read_duration(text.strip())
        if duration_ns is not None:
            return types.require_bounded(duration_ns, text.strip()), 0
        try:
            count = parse_integer(text.strip())
        except RangeError as error:
            hint = "neither a duration (250ms, 2s) nor a number of integers (1e6, 4Mi)"
            raise ValueError(f"{hint}: {types.point_out(error)}") from None
        if count == 0:
            raise ValueError("a subjob must have at least one integer")
        return 0, count


class VerifyType(types.TextType[tuple[Method, int]]):
    """The type of `--verify`."""

    name = "level"

    def parse(self, text: str) -> tuple[Method, int]:
        return parse_verification(text)


class SchemeType(types.TextType[tuple[Scheme, float]]):
    """The type of an option that names a scheme: `factoring`, or `round-trip` with an optional factor."""

    name = "name"

    def parse(self, text: str) -> tuple[Scheme, float]:
        if text == "factoring":
            return Scheme.FACTORING, 1.0
        scheme, colon, factor = text.partition(":")
        if scheme != "round-trip":
            raise ValueError(f"{text!r} is not factoring, round-trip or round-trip:FACTOR")
        if colon and not (
            re.fullmatch(r"[0-9](\.[0-9]{1,9})?", factor) and 1 <= float(factor) <= ROUND_TRIP_FACTOR_MAX
        ):
            raise ValueError(f"the factor must be 1 to {ROUND_TRIP_FACTOR_MAX}, not {factor!r}")
        return Scheme.ROUND_TRIP, float(factor or 1)


class SubmitFlags(shared.Flags):
    """The parsed command line. None, False and () mean that an option was not given. Durations are in ns."""

    like: Mapping[str, object] | None = flag(
        heading=SEARCH,
        type=TypedPuzzleType(),
        help='A puzzle as written in a challenge: \'sha256(X + "YNT7") = "9a1f..."\'.',
    )
    range: tuple[Span | builtins.range, ...] = flag(
        "-r",
        type=RangesType(),
        multiple=True,
        callback=join_ranges,
        show_default="0:2**32, or all strings of a --mask or padded --encoding",
        help="A:B ends before B; also A:+N, :B, -9:9:2, @FILE, with 2**32, 1e6, 4Gi. Repeatable.",
    )
    difficulty: int | None = flag(
        "-d",
        type=types.NumberType(0, 512),
        metavar="BITS",
        help="Number of zero bits that the hash must end in.",
    )
    target: bytes | None = flag(
        type=puzzle_types.HexType(),
        help="Largest digest that is a hit, in hex at full length. Needs --match, except with sha256d.",
    )
    nbits: bytes | None = flag(
        type=puzzle_types.HexType(4),
        metavar="HEX8",
        help="Target in Bitcoin's compact form, such as 1d00ffff.",
    )
    at_least: bytes | None = flag(
        type=puzzle_types.BoundType(),
        help="Smallest digest that is a hit, in hex, padded with zeros on the right.",
    )
    digest: tuple[bytes | str, ...] | None = flag(
        type=puzzle_types.DigestType(),
        multiple=True,
        help="A whole digest (repeatable), or part of one: e7b0..., ...ffff, bits:0001...; ? is any digit.",
    )
    digests: tuple[Path | IO[bytes], ...] | None = flag(
        type=FileOrStdin(),
        multiple=True,
        help="Up to 2,000 digests, one per line; - is stdin. Ends when each is found. Repeatable.",
    )
    match: str | None = flag(
        "-m",
        type=click.Choice(["trailing", "leading", "bitcoin"]),
        show_default="trailing",
        help="Where the zero bits are.",
    )
    algo: str | None = flag(
        "-a",
        type=types.KernelType(),
        show_default="sha256",
        help="sha256, sha256d, sha1, md5, sha512, another kernel that zlb kernels lists, or yours: FILE.py[:NAME].",
    )
    times: int | None = flag(
        type=types.CountType(), help="Number of hash iterations, each on the raw digest."
    )
    then: str | None = flag(
        type=puzzle_types.StepsType(),
        help="Hash the digest again: sha1 hashes its bytes, and hex,sha1 its hex text.",
    )
    words: Path | IO[bytes] | None = flag(
        type=FileOrStdin(), help="Search a word list (one word per line; - is stdin) instead of integers."
    )
    encoding: str | None = flag(
        "-e",
        type=puzzle_types.EncodingType(),
        show_default="dec",
        help="How integers become bytes: dec, hex, u32le, u64be, dec:6 (padded), [a-z]:1-4 and so on.",
    )
    mask: str | None = flag(
        type=puzzle_types.MaskType(),
        help="Search strings with a set for each position, as in hashcat: '?u?l?l-?d?d'.",
    )
    prefix: bytes | None = flag(
        type=puzzle_types.BytesType(), help="Bytes before the integer: text, hex:00ff or @FILE."
    )
    suffix: bytes | None = flag(
        type=puzzle_types.BytesType(), help="Bytes after the integer: text, hex:00ff or @FILE."
    )
    header: bytes | None = flag(
        type=HeaderType(),
        help="An 80-byte block header: sha256d, its nonce searched, the target from its nBits.",
    )
    roll_version: int | None = flag(
        type=puzzle_types.VersionsType(),
        help="Try N versions of the header for each nonce (BIP 320): a power of two up to 65536.",
    )
    param: tuple[Given, ...] = flag(
        type=ParamType(),
        multiple=True,
        help="A kernel's parameter: 100, 0xff, hex:00ff, json:[1], @FILE or text. Repeatable.",
    )
    examples: None = flag(
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=print_examples,
        help="Print example puzzles with their commands, and exit.",
    )

    first: bool = flag(heading=STOP, is_flag=True, help="Stop at any hit; the default of long searches.")
    lowest: bool = flag(
        is_flag=True, help="Stop at the smallest hit, which is deterministic; the default up to 24 bits."
    )
    count: int | None = flag("-n", type=types.CountType(), help="Stop after N hits.")
    all: bool = flag(is_flag=True, help="Search the whole range, and report every hit.")
    best: bool = flag(
        is_flag=True,
        help="Report each improvement of the lowest digest, or of a kernel's highest result. It needs no goal.",
    )
    records: bool = flag(is_flag=True, help="Like --best, but report each hit that beats all lower integers.")
    timeout: int | None = flag(
        type=types.DurationType(), help="Cancel the job after this time: 90, 90s, 5m or 1h30m."
    )

    chunk: tuple[int, int] | None = flag(
        heading=RUN,
        type=ChunkType(),
        show_default="adaptive, up to 10s",
        help="Subjob size: a maximum duration (250ms) or a number of integers (1e6).",
    )
    verify: tuple[Method, int] = flag(
        type=VerifyType(),
        default="shares",
        help="How results are checked: none, shares (samples), spot (spot checks), quorum:N (N peers search all).",
    )
    certificate: Path | None = flag(
        type=types.FILE, help="Write a signed coverage certificate for zlb verify."
    )
    checkpoint: Path | None = flag(
        type=types.FILE,
        help="Without a tracker: save progress and hits to this file every second, and resume from it if it exists.",
    )
    if_changed: str = flag(
        type=click.Choice(["error", "restart", "reuse"]),
        metavar="ACTION",
        default="error",
        help="If your kernel has changed since the checkpoint was written: error, restart or reuse.",
    )
    scheme: tuple[Scheme, float] = flag(
        type=SchemeType(),
        metavar="NAME",
        default="factoring",
        help="How to size subjobs: factoring (adaptive), or round-trip[:1-4] (fixed: rate x round trip x factor).",
    )
    local: int | None = flag(
        type=types.SlotsType(),
        is_flag=False,
        flag_value="cores",
        metavar="[N]",
        help="Search on N local threads (default: one per core). Implied if no peer is named or found.",
    )
    simd: str | None = shared_flag(simd_option(""))
    hash_on: str | None = shared_flag(hash_on_option(""))
    name: str | None = flag(metavar="TEXT", help="A name for the job.")
    detach: bool = flag(
        is_flag=True, help="Leave the search to the trackers, print its id, and exit. Reattach with zlb wait."
    )
    priority: int | None = flag(
        type=types.NumberType(0, PRIORITY_MAX),
        show_default="5",
        help="0 to 9; higher priorities run first. Needs a running tracker.",
    )
    deadline: int | None = flag(
        type=types.DurationType(), help="Fail the job if it takes longer. Needs a running tracker."
    )
    rest_of: str | None = flag(
        type=types.NodeNameType(),
        metavar="JOB",
        help="Say in the result that this search covers only what JOB has left.",
    )
    dry_run: bool = flag(is_flag=True, help="Print the plan (probability, time, peers) without searching.")

    peer: tuple[Endpoint, ...] = shared_flag(
        shared.peer_option(WHERE, "A running peer, like 127.0.0.1:7001. Repeatable; one is enough.")
    )
    tracker: tuple[Endpoint, ...] = shared_flag(
        shared.tracker_option(WHERE, "A tracker, which keeps the job while you are away. Repeatable.")
    )
    engine: object = shared_flag(shared.engine_option(WHERE))
    volunteers: bool = flag(
        is_flag=True,
        help="Also send a kernel file or a named task to the grid's untrusted machines, which see it.",
    )
    state_dir: Path = shared_flag(shared.state_dir_option(WHERE))

    # `ZLB_LEND` and the like may be set for `zlb web`, and must not publish a kernel.
    lend: bool = flag(
        heading=BROWSERS,
        is_flag=True,
        allow_from_autoenv=False,
        help="Print a link with which browsers join the search. They can read a kernel's constants.",
    )
    listen: tuple[str, int] | None = shared_flag(
        web_options.site_options("", f"0.0.0.0:{web_options.PORT}", allow_from_autoenv=False)
    )
    expires: int = shared_flag(web_options.link_options(allow_from_autoenv=False))

    json: bool = flag(
        heading=OUTPUT,
        is_flag=True,
        help="One JSON object per line: accepted, hit, accused, done; with -v also progress.",
    )
    progress: str = flag(
        type=click.Choice(["auto", "bar", "plain", "none"]),
        default="auto",
        help="How progress is shown, on stderr.",
    )
    quiet: bool = shared_flag(
        shared.common_options(
            OUTPUT, quiet="No summary, no progress.", verbose="Log peers and events to stderr."
        )
    )
    verbose: bool

    def __init__(self, ctx: click.Context) -> None:
        vars(self).update(ctx.params)
        source = ctx.get_parameter_source
        self.typed = {name for name in ctx.params if source(name) is ParameterSource.COMMANDLINE}
        self.from_environment = {name for name in ctx.params if source(name) is ParameterSource.ENVIRONMENT}
        self.file_kernel: Kernel | None = None
        """The kernel of `--algo FILE.py`, once the command has loaded it."""
        self.digest = self.digest or None
        refuse_second_reader([self.words, *(self.digests or ())])
        self.digests = self.digests or None
        for name, value in (self.like or {}).items():
            has_other_form = (self.encoding or self.mask or self.words) is not None
            if name == "encoding" and value == "dec" and has_other_form:
                continue  # X is then encoded differently, or is a word
            if name == "encoding" and self.mask is not None:
                raise click.UsageError(
                    "--like and --mask cannot be combined, unless the unknown is a single X"
                )
            if getattr(self, name) is not None:
                raise click.UsageError(f"--like and --{name} cannot be combined: --like already sets it")
            setattr(self, name, (value,) if name == "digest" else value)
        if self.like and "then" in self.like and "times" in self.typed | self.from_environment:
            raise click.UsageError("--like and --times cannot be combined: --like already nests hashes")

    @property
    def output(self) -> OutputOptions:
        return OutputOptions(self.json, self.progress, self.quiet, self.verbose)

    @property
    def is_held(self) -> bool:
        """Whether a kernel file is detached. `ZLB_DETACH` does not count, because scripts rely on getting its hits."""
        return self.file_kernel is not None and "detach" in self.typed and self.detach

    @property
    def search_options(self) -> SearchOptions:
        chunk_ns, chunk_count = self.chunk or (0, 0)
        return SearchOptions(
            priority=PRIORITY_DEFAULT if self.priority is None else self.priority,
            within_ns=self.deadline or 0,
            chunk_ns=chunk_ns,
            chunk_count=chunk_count,
            verify=self.verify[0],
            copies=self.verify[1],
            scheme=self.scheme[0],
            seed_factor=self.scheme[1],
            uses_volunteers=self.volunteers,
        )
