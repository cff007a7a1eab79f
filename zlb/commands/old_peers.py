"""Expresses `CommandSettings` as a shell script, for peers of release 0.3.0, which would ignore them."""

from __future__ import annotations

import re
import shlex

from zlb.commands.settings import DISCARDED, CommandSettings

_DISCARDING_FILES = 'd=$(mktemp -d) && cd "$d" || exit; {run}; code=$?; cd /; rm -rf "$d"; exit $code'
_REPORTING_FILES = (
    'd=$(mktemp -d) && mkdir "$d/work" && cd "$d/work" || exit; '
    '{ {run}; echo $? >"$d/code"; } | tee "$d/stdout"; read code <"$d/code" || code=1; cd /; '
    'rmdir "$d/work" 2>&- || { '
    f"echo 'zlb: its files were discarded: {DISCARDED}' >&2; "
    '[ -s "$d/stdout" ] || code=$((code ? code : 1)); }; '
    'rm -rf "$d"; exit $code'
)


def translate(script: str, appends: bool, settings: CommandSettings) -> list[list[str]]:
    """Return `CommandCode.words` with which such a peer does the same; none if it cannot.

    `appends` says whether the script appends to a file, which the peer would return as if it had been replaced.
    """
    offered = settings.list_offered()
    has_functions = not all(map(str.isidentifier, offered))
    would_lose_contents = appends and not settings.is_isolated
    if has_functions or settings.forced_variables or settings.is_live or would_lose_contents:
        return []
    steps = [
        f'[ "${{{name}+set}}" ] || export {name}={shlex.quote(value)}' for name, value in offered.items()
    ]
    if settings.umask >= 0:
        steps.append(f"umask {settings.umask:03o}")
    shell = shlex.quote(settings.shell or "bash")
    steps.append(f'{shell} -c {shlex.quote(script)} {shell} "$@"')
    wrapped = "; ".join(steps)
    if settings.is_isolated:
        frame = _REPORTING_FILES if settings.keeps_files else _DISCARDING_FILES
        wrapped = frame.replace("{run}", wrapped)
    value_count = len(re.findall(r"zlb_\d+=", script.partition(";")[0]))
    return [["sh"], ["-c"], [wrapped], ["sh"], *[["", ""]] * value_count]
