"""Fails the calls that have neither a project nor declared outputs, and leave a file which zlb would discard."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from zlb.store.versions import sign_copy
from zlb.workspace.directory.running_call import object_to_calls
from zlb.workspace.notices import advise_on_returning, report_discarded, result_format


class DiscardedDirectory:
    """The working directory of one worker on a machine that is not the submitter's."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._accepted: set[str] = set()
        """Its entries that have files of the initializer. Calls may do with them as they like."""
        self._of_imports: dict[str, tuple[int, int] | None] = {}
        """The size and time of each file that the program's modules have written, as they have done at home too."""

    @contextmanager
    def importing(self) -> Iterator[None]:
        before = {name: self._sign(name) for name in self._list_files()}
        try:
            yield
        finally:
            after = {name: self._sign(name) for name in self._list_files()}
            self._of_imports.update(after.items() - before.items())

    def _sign(self, name: str) -> tuple[int, int] | None:
        try:
            return sign_copy(os.stat(os.path.join(self._path, name)))
        except OSError:  # it has just been removed
            return None

    def accept(self) -> None:
        self._accepted.update(name.partition(os.sep)[0] for name in self._list_new())

    def report(self) -> None:
        """The files are removed, so that the next call that writes one of them is noticed too."""
        names = sorted(self._list_new())
        if names:
            object_to_discarded(names[0])
        for name in names:
            if name in self._of_imports:  # a module may have it open
                self._of_imports[name] = self._sign(name)
            else:
                with suppress(OSError):  # then later calls fail too
                    os.unlink(os.path.join(self._path, name))

    def _list_new(self) -> Iterator[str]:
        for name in self._list_files():
            if name not in self._of_imports or self._of_imports[name] != self._sign(name):
                yield name

    def _list_files(self) -> Iterator[str]:
        try:
            entries = os.listdir(self._path)
        except OSError:  # a call has removed it
            return
        for entry in entries:
            if entry in self._accepted or is_cache(entry):
                continue
            path = os.path.join(self._path, entry)
            if os.path.isfile(path):
                yield entry
            elif not os.path.islink(path):
                yield from (os.path.relpath(file, self._path) for file in list_files(path))


def object_to_discarded(name: str) -> None:
    if not result_format.refuses_discarding:
        report_discarded(name)
        return
    text = f"the files that the call has written, such as {name}, would be discarded"
    object_to_calls(f"{text}: {advise_on_returning()}. If they are scratch files, let the call remove them")


def is_cache(name: str) -> bool:
    """Return whether an entry is named like those that libraries keep for themselves."""
    return (name.startswith(".") and name != os.pardir) or name == "__pycache__"


def list_files(directory: str) -> Iterator[str]:
    """Yield the paths of the files below a directory, except for caches."""
    for folder, folders, files in os.walk(directory):
        folders[:] = [name for name in folders if not is_cache(name)]
        yield from (os.path.join(folder, name) for name in files if not is_cache(name))
