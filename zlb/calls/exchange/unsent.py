"""What a worker has in place of a module's variable that the program has set, but that could not be sent.

Keeping the value from the worker's own import, such as None, would let calls compute something else in silence.
Failing every call that can reach the variable would also fail those that never use it. Stored jobs name the class.
"""

from typing import NoReturn

refusals: list[str] = []
"""One for each use by the running call, which then fails even if it has caught the exception."""

_USES = (
    *("bool", "len", "iter", "next", "contains", "getitem", "setitem", "delitem", "call", "enter", "exit"),
    *("str", "format", "fspath", "int", "float", "index", "lt", "le", "gt", "ge"),
)


class Unsent:
    """A value that raises `JobFailed` with the text `why` when it is used."""

    __slots__ = ("_zlb_why",)

    def __init__(self, why: str) -> None:
        self._zlb_why = why

    def __repr__(self) -> str:
        return "<a value that zlb could not send>"

    def __reduce__(self) -> tuple[object, ...]:
        return Unsent, (self._zlb_why,)

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):  # zlb and libraries probe objects for these
            raise AttributeError(name)
        self._refuse()

    def _refuse(self, *arguments: object, **keywords: object) -> NoReturn:
        refusals.append(self._zlb_why)
        raise_refusal(is_last=False)


def raise_refusal(is_last: bool = True) -> NoReturn:
    from zlb.core.grid_errors import JobFailed  # most workers need none

    why = refusals[0]
    if is_last:
        refusals.clear()
    raise JobFailed(why)


for _use in _USES:
    setattr(Unsent, f"__{_use}__", Unsent._refuse)
