"""Quotes printed commands so that they can be pasted into the user's shell."""

import os
import re
import shlex
import sys
from contextlib import suppress
from functools import cache


def join_command(program: str, *arguments: str) -> str:
    """Return a command line."""
    line = " ".join(map(quote, (program, *arguments)))
    if sys.platform == "win32" and line[0] in "\"'" and _is_powershell():
        return f"& {line}"  # or it would be a string expression
    return line


def quote(text: str) -> str:
    """Quote a shell word. Control characters and undecodable bytes become escapes, which survive copy and paste."""
    if sys.platform == "win32":
        return quote_for_windows(text, powershell=not is_portable(text) and _is_powershell())
    if text.isprintable():
        return shlex.quote(text)
    escaped = (chr(byte) if bytes([byte]).isalnum() else f"\\{byte:03o}" for byte in os.fsencode(text))
    return f"$'{''.join(escaped)}'"


def is_portable(text: str) -> bool:
    """Return whether all shells of this system, such as cmd and PowerShell, read the same quoted form of `text`."""
    return text.isprintable() and not (sys.platform == "win32" and re.search(r'["“”„$`%]|\\$|^$', text))


def quote_for_windows(text: str, *, powershell: bool) -> str:
    """Quote for PowerShell or for cmd. The latter has no escapes for control characters."""
    if re.fullmatch(r"--?[\w-]+|[\w./\\][\w+=:./\\-]*", text):
        return text
    if powershell:
        return _quote_for_powershell(text)
    # Backslashes are doubled before a quote. A doubled quote keeps cmd inside the string; a caret works only outside.
    text = re.sub(r'(\\+)(?=["%]|\Z)', r"\1\1", text).replace('"', '""')
    return "^%".join(f'"{part}"' if part else "" for part in text.split("%")) or '""'


def adapt_examples(text: str) -> str:
    """Replace the single quotes around words of example commands on Windows, where cmd would pass them on."""
    return re.sub(r"(?<= )'([^'\"\n]*)'", r'"\1"', text) if sys.platform == "win32" else text


def set_variable(name: str, value: str) -> str:
    """Return the command that sets an environment variable."""
    if sys.platform != "win32":
        return f"export {name}={quote(value)}"
    if _is_powershell():
        return f"$env:{name}={_quote_for_powershell(value)}"
    return f"set {name}=" + re.sub(r'[&|<>^"%()]', r"^\g<0>", value)


def with_variables(variables: dict[str, str], command: str) -> str:
    """Return a line that runs `command` with these environment variables. On Windows they stay set."""
    if sys.platform == "win32" and variables:
        separator = "; " if _is_powershell() else "& "
        return separator.join([*(set_variable(*item) for item in variables.items()), command])
    return " ".join([*(f"{name}={quote(value)}" for name, value in variables.items()), command])


def _quote_for_powershell(text: str) -> str:
    escaped = re.sub(r'["“”„$`]', r"`\g<0>", text)
    parts = (char if char.isprintable() else f"$([char]::ConvertFromUtf32({ord(char)}))" for char in escaped)
    return '"' + "".join(parts) + '"'


@cache
def _is_powershell() -> bool:
    """Find the nearest interactive shell among our ancestors. A cmd that only runs zlb.cmd does not count."""
    import psutil

    with suppress(psutil.Error, OSError):  # an ancestor has ended, or is another user's
        for parent in psutil.Process().parents():
            program, *arguments = map(str.lower, parent.cmdline() or [""])
            name = os.path.basename(program).removesuffix(".exe")
            if name in ("powershell", "pwsh"):
                return True
            if name == "cmd" and "/c" not in arguments:
                break
    return False
