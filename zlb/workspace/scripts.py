"""Says which files are scripts. A portable copy with included paths translates the absolute paths in those."""

import re

SCRIPT_SUFFIX = "sh|bash|py|pl|rb|[Rr]|jl|awk|sed"
SCRIPT_NAME = re.compile(rf".*\.(?:{SCRIPT_SUFFIX})")
MAKEFILE_NAME = re.compile(r"(?:.*/)?(?:[Mm]akefile|GNUmakefile|.*\.mk)")
SCRIPT_BYTES_READ = 1 << 20
SHEBANG = b"#!"


def is_script(name: str, start: bytes) -> bool:
    return start.startswith(SHEBANG) or bool(SCRIPT_NAME.fullmatch(name))


def is_translated(name: str, start: bytes) -> bool:
    return is_script(name, start) or bool(MAKEFILE_NAME.fullmatch(name))
