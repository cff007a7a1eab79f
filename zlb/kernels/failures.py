"""Words a kernel's exceptions and warnings for its submitter, the same in a thread and in a worker process."""

from zlb.kernels.interface import KernelError

REASON_CHARS_MAX = 300
"""Of an exception's text, so that its note still fits a report."""


def describe_failure(kernel: str, error: BaseException) -> str:
    """Return one line with the exception's type, its text, and its last note, which has the user's line and integer."""
    reason = describe_error(error)
    if note := _read_note(error):
        reason = f"{reason[:REASON_CHARS_MAX]} ({note})"
    if isinstance(error, KernelError):
        return reason
    return f"kernel {kernel} failed: {type(error).__name__}: {reason}"


def describe_error(error: BaseException) -> str:
    """Return the text of an exception as one line that fits a message."""
    try:
        return _flatten(str(error))
    except Exception:  # noqa: BLE001 - a kernel is anybody's code
        return "no reason given"


def read_warnings(search: object) -> tuple[str, ...]:
    """Return what a prepared search has had to say so far. Only those of `zlb.kernel` say anything."""
    warnings = getattr(search, "warnings", None)
    if not isinstance(warnings, tuple):  # a plug-in may use that name for something else
        return ()
    return tuple(_flatten(text) for text in warnings if isinstance(text, str))


def _read_note(error: BaseException) -> str:
    match vars(error).get("__notes__"):
        case [*_, str(note)]:
            return _flatten(note)
    return ""


def _flatten(text: str) -> str:
    return " ".join(text.encode(errors="replace").decode().split())
