"""Finds the files that `.zlbignore` lists by name. Of such a file, the user accepts any item's version.

A wildcard or an ignored directory does not count, because those often cover results, such as `*.csv` or `out/`.
"""

import os

IGNORE_FILE = ".zlbignore"


def is_ignored_by_name(top: str, name: str) -> bool:
    """Return whether an ignore file in `top`, or on the way to `name`, lists just this file. Raise `InputError`."""
    folders = name.split("/")[:-1]
    for depth in range(len(folders), -1, -1):  # the nearest file overrides the others
        prefix = "".join(f"{folder}/" for folder in folders[:depth])
        path = os.path.join(top, prefix, IGNORE_FILE)
        if os.path.isfile(path):
            from zlb.workspace.project.ignore_files import IgnoreFile

            verdict = IgnoreFile(path, prefix).judge_by_name(name)
            if verdict is not None:
                return verdict
    return False
