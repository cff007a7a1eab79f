"""Digests a user's kernel for a search's checkpoint, in the way in which a map's function is digested."""

from __future__ import annotations

from zlb.search.kernel_code import UNKNOWN

KERNEL = "the kernel"


def digest_kernel(kernel: object) -> dict[str, str]:
    """Return a digest of each part of the user's code that it can reach, by name; nothing for a built-in kernel."""
    code = getattr(kernel, "function", kernel)
    if type(code).__module__.startswith("zlb."):
        return {}
    from zlb.calls.program.submitter.digests import ValueWalk

    walk = ValueWalk()
    try:
        walk.add(KERNEL, code)
    except Exception:  # noqa: BLE001 - a user's object may raise anything, and `explain_doubt` reports it
        return {KERNEL: UNKNOWN}
    return {
        name: UNKNOWN if name in walk.opaque_parts else digest.hex() for name, digest in walk.parts.items()
    }
