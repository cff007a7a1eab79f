"""Turns a user's mask or ranges into the parameter that describes a job's candidates, and reads it back."""

import logging
from collections.abc import Mapping, Sequence

from zlb.core.errors import RemoteProtocolError
from zlb.core.work import is_named_task
from zlb.kernels import OWN, Kernel, KernelError
from zlb.kernels.candidates import PARAMETER, Candidates, MaskWords, RangeTuples, read_candidates
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.hashes.puzzles.masks import decode_escapes, describe_foreign_mask


def add_mask(kernel: Kernel, given: Mapping[str, object]) -> dict[str, object]:
    """Replace `mask`, unless the kernel has a parameter of that name. Raise `KernelError`."""
    params = dict(given)
    if not isinstance(kernel, FunctionKernel) or "mask" not in params or "mask" in kernel.parameter_names:
        return params
    mask = params.pop("mask")
    if not isinstance(mask, str):
        raise KernelError(f"mask must be a string, not {type(mask).__name__}")
    if kernel.word_kind is None:
        raise KernelError(
            f"{kernel.name} searches integers; to search a mask, annotate its first parameter as str or bytes"
        )
    decoded = decode_escapes(mask)
    words = MaskWords(decoded, kernel.word_kind)
    if hint := describe_foreign_mask(decoded):
        logging.getLogger(__name__).warning(
            "warning: each character of the mask %s is searched as it is; %s", mask, hint
        )
    return _add(params, words)


def add_ranges(kernel: Kernel, params: Mapping[str, object], ranges: Sequence[object]) -> dict[str, object]:
    """Give each range to one of the kernel's first parameters. Raise `KernelError`."""
    if not isinstance(kernel, FunctionKernel):
        raise KernelError(f"only a function with @zlb.kernel takes a list of ranges, not {kernel.name}")
    axes = [axis for axis in ranges if isinstance(axis, range)]
    if not axes or len(axes) < len(ranges):
        raise KernelError(f"numbers must be a range or a list of ranges, not {ranges!r:.40}")
    return _add(params, RangeTuples(axes))


def _add(params: Mapping[str, object], candidates: Candidates) -> dict[str, object]:
    if PARAMETER in params:
        raise KernelError("a search has either one mask or one list of ranges")
    return {**params, PARAMETER: candidates.text}


def recall_candidates(kernel: str, packed: bytes) -> Candidates | None:
    """Return those of a job, without its kernel. Its parameters come from the network, and may be absent or invalid."""
    from zlb.wire import values

    if kernel in OWN or is_named_task(kernel):
        return None
    try:
        return read_candidates(values.unpack(packed))
    except RemoteProtocolError, KernelError:  # no kernel searches with these, so there is no hit to show
        return None
