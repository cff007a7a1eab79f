"""What a person asks `zlb-submit` for: one typed field for each option, never changed once it is read."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from msgspec import Struct

from zlb.cli.options.command import OutputOptions
from zlb.cli.options.kernel_params import Given
from zlb.cli.options.types import ChunkSize, Verification
from zlb.core.config import CoordinatorConfig, Method, Scheme
from zlb.core.ids import Endpoint, Span

SHARES = Verification(Method.SHARES, 1)


class SubmitOptions(Struct, frozen=True):
    """Fields are named like their options. None, False and () mean: not given. Times are in ns.

    `typed` holds the names of options on the command line, `from_environment` those that a variable has set.
    """

    state_dir: Path
    range: tuple[Span, ...] = ()
    difficulty: int | None = None
    target: bytes | None = None
    nbits: bytes | None = None
    at_least: bytes | None = None
    digest: bytes | str | None = None
    match: str | None = None
    algo: str | None = None
    encoding: str | None = None
    times: int | None = None
    prefix: bytes | None = None
    suffix: bytes | None = None
    header: bytes | None = None
    roll_version: int | None = None
    param: tuple[Given, ...] = ()
    words: Path | None = None

    first: bool = False
    lowest: bool = False
    count: int | None = None
    all: bool = False
    timeout: int | None = None

    chunk: ChunkSize | None = None
    verify: Verification = SHARES
    certificate: Path | None = None
    checkpoint: Path | None = None
    scheme: tuple[Scheme, float] = (Scheme.FACTORING, 1.0)
    local: int | None = None
    name: str | None = None
    detach: bool = False
    priority: int | None = None
    deadline: int | None = None
    dry_run: bool = False
    peer: tuple[Endpoint, ...] = ()
    tracker: tuple[Endpoint, ...] = ()

    json: bool = False
    progress: str = "auto"
    quiet: bool = False
    verbose: bool = False

    typed: frozenset[str] = frozenset()
    from_environment: frozenset[str] = frozenset()

    @property
    def output(self) -> OutputOptions:
        """How results and progress are shown."""
        return OutputOptions(self.json, self.progress, self.quiet, self.verbose)

    @property
    def coordinator(self) -> CoordinatorConfig:
        """How the job is coordinated if this process does it."""
        chunk, default = self.chunk or ChunkSize(None, None), CoordinatorConfig()
        return CoordinatorConfig(
            verify=self.verify.method,
            copies=self.verify.copies,
            rows=self.certificate is not None,
            scheme=self.scheme[0],
            seed_factor=self.scheme[1],
            chunk_count=chunk.count,
            chunk_ns=default.chunk_ns if chunk.time_ns is None else chunk.time_ns,
        )


def read_options(ctx: click.Context, given: Mapping[str, Any]) -> SubmitOptions:
    """Return what click has parsed, and where it came from. `--like` stands for other options."""

    def names(source: ParameterSource) -> frozenset[str]:
        return frozenset(name for name in given if ctx.get_parameter_source(name) is source)

    typed, variables = names(ParameterSource.COMMANDLINE), names(ParameterSource.ENVIRONMENT)
    values = dict(given)
    for name, value in (values.pop("like", None) or {}).items():
        if name == "encoding" and value == "dec" and (values[name] or values["words"]) is not None:
            continue  # X is then written in another way, or a word
        if values[name] is not None:
            raise click.UsageError(f"--like and --{name} cannot be combined: the puzzle says it")
        values[name] = value
    return SubmitOptions(**values, typed=typed, from_environment=variables)
