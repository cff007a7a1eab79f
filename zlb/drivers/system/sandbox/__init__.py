"""Confines the code of untrusted submitters on Linux. `bubblewrap.py` explains the design."""


class SandboxUnavailable(Exception):
    """Code cannot be confined on this machine, or not with these options."""

    def __init__(self, cause: str, remedy: str) -> None:
        super().__init__(f"{cause}; {remedy}")
        self.cause, self.remedy = cause, remedy
