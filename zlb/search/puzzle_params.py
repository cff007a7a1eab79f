"""Turns what users may pass for a built-in hash into the one form that jobs, checkpoints and peers know."""

from collections.abc import Iterable, Mapping

from zlb.kernels import Kernel, KernelError
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.puzzle import GOALS, RANKED
from zlb.kernels.hashes.puzzles.masks import MASK_MARK, decode_escapes


def normalize_params(kernel: Kernel, given: Mapping[str, object]) -> dict[str, object]:
    """A `mask` becomes an encoding, a text bytes, and `digests` a sorted list without repeats. Raise `KernelError`."""
    params = dict(given)
    if not isinstance(kernel, HashKernel):
        return params
    if "mask" in params:
        mask = params.pop("mask")
        if not isinstance(mask, str):
            raise KernelError(f"mask must be a string, not {type(mask).__name__}")
        if "encoding" in params:
            raise KernelError("a mask and an encoding cannot be combined")
        params["encoding"] = MASK_MARK + mask
    encoding = params.get("encoding")
    if isinstance(encoding, str) and encoding.startswith(MASK_MARK):
        params["encoding"] = decode_escapes(encoding)
    for key in ("prefix", "suffix"):
        if isinstance(text := params.get(key), str):
            params[key] = text.encode()
    digests = params.get("digests")
    if isinstance(digests, Iterable) and not isinstance(digests, str | bytes):
        params["digests"] = sorted(set(map(_read_digest, digests)))
    return params


def rank_params(kernel: Kernel, params: Mapping[str, object]) -> dict[str, object]:
    """Return the parameters for a ranked rule. Without a goal, digests are compared as they are printed."""
    if isinstance(kernel, UserFunction):
        return dict(params)
    if not isinstance(kernel, HashKernel):
        raise KernelError(
            f"the hits of {kernel.name} have no order: only a hash or a function has a best one"
        )
    defaults = {} if params.keys() & GOALS else {"match": "leading"}
    return {**defaults, **params, RANKED: True}


def count_listed(kernel: Kernel | None, params: Mapping[str, object]) -> int:
    """Return the number of digests in the list of normalized parameters; 0 for any other search."""
    digests = params.get("digests")
    return len(digests) if isinstance(kernel, HashKernel) and isinstance(digests, list) else 0


def _read_digest(digest: object) -> bytes:
    if isinstance(digest, bytes):
        return digest
    problem = f"each of digests must be a whole digest, as bytes or hex digits, not {digest!a:.80}"
    if not isinstance(digest, str):
        raise KernelError(problem)
    try:
        return bytes.fromhex(digest)
    except ValueError:
        raise KernelError(problem) from None
