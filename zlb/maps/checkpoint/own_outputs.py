"""Keeps a checkpoint's own outputs out of its comparison of the directories that all items get.

Otherwise each result of `--send . --return out/{}` would change the input of every item. A file is left out only while
it is as a stored item has written it, so `params.txt` still counts with `--return {}.txt`.
"""

import os
from collections import defaultdict
from collections.abc import Sequence

from zlb.maps.checkpoint.store import CheckpointDatabase
from zlb.maps.checkpoint.stored_outputs import StoredOutput
from zlb.store.digests import SHA256, hash_file
from zlb.workspace.file_patterns import matches
from zlb.workspace.inputs.input_files import File, omit_entries
from zlb.workspace.places import place_path, to_local


def select_patterns(file: File, patterns: Sequence[str]) -> list[str]:
    """Drop those that match all of a common file or directory, which the items then edit in place."""
    any_entry = f"{file.name}/\0".lstrip("/")
    return [pattern for pattern in patterns if not matches(any_entry, [pattern])]


def omit_own_outputs(files: Sequence[File], patterns: Sequence[str], store: CheckpointDatabase) -> list[File]:
    """Return the common files without the stored outputs that match. Raise `ZlbError` or `OSError`."""
    written: defaultdict[str, list[StoredOutput]] = defaultdict(list)
    for output in store.list_outputs():
        written[place_path(output.name)].append(output)
    inputs = []
    for file in files:
        selected = select_patterns(file, patterns)
        names = [name for name, _ in file.snapshot().signature if name != file.name]
        outputs = [name for name in names if name in written and matches(name, selected)]
        unchanged = [name for name in outputs if _is_as_written(to_local(name), written[name])]
        folders = [name for name in names if _is_output_folder(name, selected)]
        inputs.append(omit_entries(file, unchanged + folders))
    return inputs


def _is_as_written(path: str, versions: Sequence[StoredOutput]) -> bool:
    if not os.path.isfile(path):
        return False
    status = os.stat(path)
    if any(version.is_untouched(status) for version in versions):
        return True
    return hash_file(path, SHA256).hex() in (version.digest for version in versions)


def _is_output_folder(name: str, patterns: Sequence[str]) -> bool:
    """Return whether a delivery may have created this directory. The files in it count by themselves."""
    starts = ["/".join(pattern.split("/")[: name.count("/") + 1]) for pattern in patterns]
    return matches(name, starts) and os.path.isdir(to_local(name))
