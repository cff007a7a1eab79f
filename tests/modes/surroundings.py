"""What work uses besides its project: a directory `raw` outside it, and a program `shout` that peers may lack."""

from dataclasses import dataclass

SPELLINGS = {
    "relative": "../raw",
    "absolute": "DISK/raw",
    "tilde": "~/raw",
    "variable": "$HOME/raw",
    "link": "linked",
}
"""How items name the directory."""
IN_HOME = ("tilde", "variable")


@dataclass(frozen=True)
class Use:
    """What an item does in the directory. It can be repeated, and most succeed even if the directory is missing."""

    shell: str
    python: str
    """An expression of the paths `raw` and `path`."""
    writes: bool = False


USES = {
    "read": Use(
        "cat RAW/table 2>/dev/null | wc -l", "(raw / 'table').exists() and (raw / 'table').read_text()"
    ),
    "list": Use("ls RAW/*.old 2>/dev/null | wc -l", "len(list(raw.glob('*.old')))"),
    "run": Use("sh RAW/tool.sh | cat", "subprocess.run(['sh', raw / 'tool.sh'], capture_output=True).stdout"),
    # For commands, a script of the project sources this line.
    "script": Use(
        "cat RAW/table | wc -l", "subprocess.run(['cat', raw / 'table'], capture_output=True).stdout"
    ),
    # For commands, this is the recipe of a Makefile.
    "make": Use("cat RAW/table 2>/dev/null | wc -c", "(raw / 'table').stat().st_size"),
    "create": Use("echo {#} > RAW/{#}.made", "(raw / f'{path.name}.made').write_text('new')", True),
    "mkdir": Use("mkdir -p RAW/{#}.d", "(raw / f'{path.name}.d').mkdir(exist_ok=True)", True),
    "replace": Use("echo {#} > RAW/{#}.old", "(raw / f'{path.name}.old').write_text('new')", True),
    "delete": Use("rm -f RAW/{#}.old", "(raw / f'{path.name}.old').unlink(missing_ok=True)", True),
}
RAW_FILES = {"table": "one\ntwo\n", "tool.sh": "echo tool\n"}
"""There is also a `KEY.old` for each item."""

SHARED_USES = {
    "read": "cat SHARED/in/{#}.dat",
    "write": "echo {#} > SHARED/out/{#}.dat",
    "write beside": "sort SHARED/in/{#}.dat > SHARED/in/{#}.sorted.dat",
    "copy": "cp SHARED/in/{#}.dat SHARED/out",
    "convert": "sed s/$/0/ SHARED/in/{#}.dat > {#}.taken && rm SHARED/in/{#}.dat",
    "move": "mv SHARED/in/{#}.dat {#}.taken",
}
"""Uses of a disk that all machines mount. After each, the item lists that disk with the program `survey`."""
TAKING_USES = "convert", "move"
"""These cannot be repeated."""

OWN_PATHS = {
    "declared": "cat ~/own-data/table | wc -l; echo {#} > ~/own-data/left",
    "hidden": "bash settings.sh",
    "empty": 'part=$(mktemp -p ~/scratch) && rm "$part" && echo used',
    "cache": "cat ~/.cache/model/table | wc -l",
}
"""Uses of what each machine has in its own home. They give the same result with any machine's."""
OWN_FILES = "own-data/table", ".settings", ".cache/model/table"
"""Each has one line, which differs between machines."""
OWN_PATH_IN_PYTHON = "value = value, Path('~/own-data/left').expanduser().write_text('new')"

SHOUT = '#!/bin/sh\necho "$1!"\n'
SHOUT_CALLS = {
    "pipeline": "true | shout {#} | cat",
    "substitution": 'echo "$(shout {#})"',
    "silenced": "true; shout {#} 2>/dev/null",
    "bash script": "bash calls.sh {#}",
    "sh script": "sh calls.sh {#}",
    "xargs": "echo {#} | xargs shout",
    "env": "env shout {#}",
}
"""Further steps follow, so a shell's exit code does not show that the program is missing."""
SHOUT_SCRIPT = {"calls.sh": 'shout "$1" | cat\n'}
