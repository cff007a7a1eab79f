"""Decides what each `--range` means: a part of the integers to search, or the values of one parameter.

    def f(n: int)                   --range A --range B                  n in A or B
    def f(n: int, k: int = 3)       --range A --range B                  n in A or B
    def f(n: int, k: int)           --range A --range B --param k=3      n in A or B
    def f(n: int, k: int)           --range A --range B                  n in A, and k in B

The last form applies if the second parameter is an `int` without a value, so no command has both readings.
"""

from collections.abc import Mapping, Sequence

from zlb.core.ids import Span
from zlb.kernels import Kernel, KernelError
from zlb.kernels.candidates import PARAMETER
from zlb.kernels.function_kernel import FunctionKernel
from zlb.search.candidate_params import add_mask, add_ranges

OVERLAP = "ranges overlap: integers in both are searched once"


def assign_ranges(
    kernel: Kernel, given: Mapping[str, object], ranges: Sequence[Span | range]
) -> tuple[dict[str, object], list[Span]]:
    """Return the job's parameters, and the spans that the user has chosen. Raise `KernelError`.

    A `range` is one with a sign or a step.
    """
    params = add_mask(kernel, given)
    spans = [span for span in ranges if not isinstance(span, range)]
    has_signed = len(spans) < len(ranges)
    if isinstance(kernel, FunctionKernel) and kernel.word_kind is None and PARAMETER not in params:
        unset = kernel.list_unset_integers(params)
        if len(ranges) <= len(unset) and unset:
            raise KernelError(_explain_unset(kernel, unset, len(ranges)))
        if unset or (has_signed and len(ranges) == 1):
            axes = [axis if isinstance(axis, range) else range(*axis) for axis in ranges]
            return add_ranges(kernel, params, axes), []
    if has_signed:
        raise KernelError(
            "a --range with a negative bound or a step is for a function with @zlb.kernel, "
            "and must be the only range of its parameter"
        )
    return params, spans


def describe_overlap(kernel: Kernel, params: Mapping[str, object]) -> str:
    """Return the warning for ranges that overlap. They may be meant for a parameter that has a default."""
    if not isinstance(kernel, FunctionKernel) or PARAMETER in params:
        return OVERLAP
    match list(kernel.parameter_types.items()):
        case [(name, kind), *_] if kind is int and name not in params:
            return f"{OVERLAP}; to give the second one to {name}, remove its default"
    return OVERLAP


def _explain_unset(kernel: FunctionKernel, unset: list[str], range_count: int) -> str:
    name = unset[max(0, range_count - 1)]
    values = " ".join(f"--param {one}=VALUE" for one in unset)
    ranges = " ".join(["--range A:B"] * (1 + len(unset)))
    return (
        f"{kernel.name} needs the parameter {name}: write {values} to search only its first integer, "
        f"or {ranges} to search {1 + len(unset)} integers together"
    )
