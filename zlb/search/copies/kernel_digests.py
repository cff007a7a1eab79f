"""Describes a kernel for a search's checkpoint."""

from zlb.search.copies.kernel_code import KernelCode


def digest_kernel(kernel: object, if_changed: str = "error") -> KernelCode:
    """Raise `ValueError` for an invalid `if_changed`."""
    if if_changed not in ("error", "restart", "reuse"):
        raise ValueError(f'if_changed must be "error", "restart" or "reuse", not {if_changed!r}')
    if type(getattr(kernel, "function", kernel)).__module__.startswith("zlb."):
        return KernelCode({}, if_changed)
    from zlb.search.copies.kernel_parts import digest_parts, watch_files  # which takes 50 ms

    parts = digest_parts(kernel)
    return KernelCode(parts, if_changed, watch_files(parts), lambda: digest_parts(kernel, by_syntax=False))
