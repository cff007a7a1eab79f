"""The labels by which calls choose machines.

A machine has plain labels. A call wants some, and needs a match for each. A wanted label may list *alternatives*, as in
`expert-3|expert-5`, of which any one will do.
"""

import re
from collections.abc import Collection, Iterable

from zlb.core.limits import LABELS_MAX

LENGTH_MAX = 64
LABEL = re.compile(rf"[\w.:/=+-]{{1,{LENGTH_MAX}}}", re.ASCII)
SEPARATOR = "|"


def read_labels(labels: Iterable[str] | str) -> tuple[str, ...]:
    """Return plain labels in lower case, as host names are compared. Raise `ValueError`."""
    given = _list_given(labels)
    for label in given:
        if not (isinstance(label, str) and LABEL.fullmatch(label)):
            rule = f"1 to {LENGTH_MAX} letters, digits or any of ._:/=+-"
            raise ValueError(f"a label must have {rule}, not {label!r}")
    return tuple(sorted({label.lower() for label in given}))


def read_wanted_labels(labels: Iterable[str] | str) -> tuple[str, ...]:
    """Return a call's labels, so that the same choice is always spelled the same. Raise `ValueError`."""
    wanted = set()
    for label in _list_given(labels):
        if not isinstance(label, str):
            raise ValueError(f"a label must be a string, such as 'a', or 'a|b' for either, not {label!r}")
        alternatives = [name.strip() for name in label.split(SEPARATOR)]
        wanted.add(SEPARATOR.join(read_labels(alternatives)))
    return tuple(sorted(wanted))


def _list_given(labels: Iterable[str] | str) -> list[str]:
    if isinstance(labels, str) or not isinstance(labels, Iterable):
        return [labels]
    given = list(labels)
    if len(given) > LABELS_MAX:
        raise ValueError(f"there can be at most {LABELS_MAX} labels, not {len(given)}")
    return given


def list_name_labels(host: str, member: str = "") -> tuple[str, ...]:
    """Return the labels that a machine has without asking: its host name, also without the domain, and its name."""
    return read_labels(filter(LABEL.fullmatch, (host, host.partition(".")[0], member)))


def has_alternatives(wanted: Iterable[str]) -> bool:
    return SEPARATOR in "".join(wanted)


def match_label(wanted: str, present: Collection[str]) -> str:
    """Return the label of a machine that satisfies a wanted one; empty if it has none."""
    for label in wanted.split(SEPARATOR):
        if label in present:
            return label
    return ""


def describe_missing(wanted: str) -> str:
    if SEPARATOR not in wanted:
        return f"it lacks the label {wanted}"
    if len(wanted) > LENGTH_MAX:
        wanted = wanted[:LENGTH_MAX] + "..."
    return f"it has none of the labels {wanted}"
