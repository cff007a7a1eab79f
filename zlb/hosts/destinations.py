"""Checks the hosts that a user names, on the command line or in a file."""

import re
from pathlib import Path
from typing import IO

from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import name_input, read_chunks

FILE_BYTES_MAX = 1 << 20
_USER = r"(\w[\w.@+-]*@)?"
_NAME = r"\w[\w.+-]*"
_IPV6 = r"[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*(%\w+)?"
_DESTINATION = re.compile(rf"{_USER}({_NAME}|{_IPV6})|ssh://{_USER}({_NAME}|\[{_IPV6}\])(:\d+)?", re.ASCII)


def check_destination(text: str) -> str:
    """Return `text`, or raise `ValueError`. ssh passes names to a shell if its configuration has a ProxyCommand."""
    if not _DESTINATION.fullmatch(text):
        raise ValueError(f"{text!a} is not a valid host: write HOST, USER@HOST or ssh://USER@HOST:PORT")
    return text


def read_destinations(file: Path | IO[bytes]) -> list[str]:
    """Read one host per line, without blank lines and comments. Raise `InputError`."""
    source = name_input(file)
    found = []
    for number, line in enumerate(decode_lines(read_chunks(file, FILE_BYTES_MAX), source), 1):
        text = re.sub(r"(^|\s+)#.*", "", line)
        try:
            if text:
                found.append(check_destination(text))
        except ValueError as error:
            raise InputError(source, f"{error}, one per line", number) from None
    if not found:
        raise InputError(source, "it names no host")
    return found
