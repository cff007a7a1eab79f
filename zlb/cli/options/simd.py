"""`--simd`, the option that chooses how a process compiles its hash loops."""

import os
from collections.abc import Callable

import click

from zlb.cli.options.command import Function, option


def simd_option(heading: str) -> Callable[[Function], Function]:
    """Declare `--simd`. It sets `ZLB_SIMD` while the command runs, because that is where kernels look."""
    return option(
        "--simd",
        heading=heading,
        metavar="NAME",
        callback=_choose,
        allow_from_autoenv=False,
        show_default="ZLB_SIMD, else llvmlite; busy peers switch to numba",
        help="Hashing back end: llvmlite, numba, hashlib, or an instruction set such as avx2.",
    )


def _choose(ctx: click.Context, _param: click.Parameter, name: str | None) -> str | None:
    if name is None or ctx.resilient_parsing:
        return name
    from zlb.kernels import KernelError
    from zlb.kernels.targets.native import VARIABLE, require_usable

    try:
        require_usable(name, "--simd")
    except KernelError as error:
        raise click.UsageError(str(error)) from None
    before = os.environ.get(VARIABLE, "")  # empty means the same as unset
    os.environ[VARIABLE] = name
    ctx.call_on_close(lambda: os.environ.update({VARIABLE: before}))
    return name
