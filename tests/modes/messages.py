"""Sorts the lines on stderr into the items' own output, zlb's routine messages, and warnings.

zlb does not mark its warnings, so every line that is not listed here counts as one.
"""

import re

ANYTHING = ""
"""The pattern that allows every warning."""
REMARK = re.compile(r"^(?:[^\t\n]*\t)?remark on [^>\n]*\n", re.MULTILINE)
"""What generated work prints on stderr, perhaps after a `--tag`."""
PORTABLE_COPY = r"the project's copy has another path \((.*?)\): "
ROUTINE = (
    r"[:,] [\d,]+/[\d,]+ \(\d+ %\)",  # progress
    r": [\d,]+ done\b",  # the same, before the input has ended
    r"r-\w+ (is kept by|runs in the background|has already ended)",
    r"^zlb: commands (run|name) ",
    r": calls start in .* there: pass project=True",
    r"the project \S+ (with .* )?has [\d,]+ files? ",
    r"files that items have deleted, such as .*, are kept for ",
    r"(existing files? changed|has changed \d+ existing files?).*: zlb undo r-\w+ takes that back$",
    r"restored .*, because the last run with \S+ was stopped just after deleting it$",
    r"this machine (may be switched off|must stay on)",
    r"installing .*, first on ",
    r"items? came from c\.db$",
    r"^zlb wait: job \d+ of \d+: ",
    r"r-\w+ was submitted in ",
    r"zlb wait also writes ",
    r"in Python, zlb\.Grid\(\)\.job",
    r"compiling \S+ \(only the first time\)$",
    r"^zlb submit: found ",
    r"^j-\w+: (complete|found|not found|only \d+ of)",
    r"^(this run was )?done by ",
    r"^about [\d.]+ (M )?integers? w\w+ searched twice$",
    r"^the trackers keep j-",
    r"^to (come back to|cancel) it: ",
)
SLOW_MACHINE = (
    r"no item of r-\w+ has started yet",
    r"do not leave before zlb status r-\w+ shows an item running$",
    r"r-\w+ waits: ",
    "data is still being transferred$",
    r"(uploading|packing|storing) (data and software|your software|the job): ",
    r"the standby \S+ is still copying the job$",
    "its slots are busy with other programs$",
    "^waiting for results: the peers have their parts",
)
"""True statements that only depend on the load."""
OF_EARLIER_RELEASES = (
    r"calls append to all\.log: their lines are added to yours in the order in which they end",
)
"""Only the first round of an upgrade prints these."""
USERS_WORDS = re.compile(r"STAGE|model\.bin|\bsorted\b|all\.log|helper|report|\b[a-e]\.txt|\bref\b|\blast\b")
"""Names that generated work uses. Two runs' warnings are compared by these, so that rewording one changes nothing."""


def split_stderr(stderr: str) -> tuple[str, str]:
    """Return what the items have printed, and the rest."""
    return "".join(REMARK.findall(stderr)), REMARK.sub("", stderr)


def list_warnings(said: str) -> list[str]:
    harmless = re.compile("|".join(ROUTINE + SLOW_MACHINE + OF_EARLIER_RELEASES))
    return [line for line in said.splitlines() if line and not harmless.search(line)]


def find_traceback(said: str) -> str | None:
    """Return the end of the first one."""
    found = re.search(r"Traceback \(most recent call last\):\n(?: .*\n)*.*", said)
    return found and found[0][-280:]
