"""Makes a command's complaints about missing files and programs readable for zlb, whatever the user's language.

Most tools end such a message with the C library's text for ENOENT, and quote the name as the locale does.
"""

import os
import re
import subprocess
from collections.abc import Mapping
from functools import cache

NO_SUCH_FILE = "No such file or directory"
_LOCALE_VARIABLES = "LANGUAGE", "LC_ALL", "LC_MESSAGES", "LC_CTYPE", "LANG", "LOCPATH"
_QUOTES = "„“”«»‚‘’‹›「」\N{REPLACEMENT CHARACTER}"
"""The last one stands for a quotation mark in another encoding than UTF-8."""
_QUOTED = re.compile(rf"[{_QUOTES}]+([^{_QUOTES}\n]+)[{_QUOTES}]+")


def to_english(stderr: bytes, variables: Mapping[str, str]) -> bytes:
    """Translate that text and the quotation marks. `variables` are the command's."""
    locale = tuple((name, variables[name]) for name in _LOCALE_VARIABLES if name in variables)
    local_text = _read_local_text(locale)
    english_text = NO_SUCH_FILE.encode()
    if local_text in (b"", english_text) or local_text not in stderr:
        return stderr
    text = stderr.replace(local_text, english_text).decode(errors="replace")
    return _QUOTED.sub(lambda quoted: f"'{quoted[1].strip()}'", text).encode()


@cache
def _read_local_text(locale: tuple[tuple[str, str], ...]) -> bytes:
    """Ask the system's `cat`, because `setlocale` would also affect the other threads of this process."""
    variables = dict(locale, PATH=os.pathsep.join((os.defpath, *os.get_exec_path())))
    try:
        ended = subprocess.run(
            ["cat", ""], env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
    except FileNotFoundError:  # as on Windows, whose C library does not translate
        return b""
    return ended.stderr.rpartition(b": ")[2].strip()
