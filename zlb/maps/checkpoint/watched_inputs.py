"""What calls may depend on besides their code and arguments: libraries, other files, the environment.

A change to one that calls name or have read counts like a change to their code. For any other, such as code that they
do not seem to reach, zlb cannot know whether it matters. That causes a warning, and the results are still used.
"""

import logging
import os
import stat
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import NamedTuple

from zlb.calls.exchange.host_variables import belongs_to_host
from zlb.calls.packing.own_modules import list_own_names
from zlb.calls.packing.package_files import find_files
from zlb.calls.program.common.imports import WORKER_PACKAGES, list_modules, list_packages
from zlb.calls.program.common.reports import digest_text
from zlb.calls.program.submitter.digests import ValueWalk
from zlb.calls.program.submitter.own_code import find_module, is_own
from zlb.calls.program.submitter.worker_reports import WorkerReports
from zlb.core.humanize import escape_controls, list_some
from zlb.core.limits import READ_FILE_BYTES_MAX
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.maps.checkpoint.code_versions import NAMED_MAX
from zlb.maps.checkpoint.watched_sources import (
    SOURCE,
    describe_reported,
    describe_sources,
    find_edited_source,
    mark_mixed,
)
from zlb.software.packages.fingerprints import take_fingerprint
from zlb.store.digests import SHA256, hash_file
from zlb.store.signature_trust import SignatureTrust, is_in_memory, secure_path
from zlb.store.versions import Signature, format_copy, format_file, sign_copy
from zlb.workspace.places import to_local
from zlb.workspace.warned import warn_on_stderr

PACKAGE = "the package "
FILE = "the file "
ENVIRONMENT = "the environment variable "
VARIABLE = "the variable "
REQUIREMENTS = "the requirements"
WARNING = "the warning"
DIFFERED = "differed in a worker"
APPEARED = "appeared"
"""Ends the record of a file that the first results were computed without. It may be the program's own summary."""
READ = "read"
"""Ends the record of a file that calls were seen to read. See `read_files.py`."""
ITEM_TEXTS_MAX = 1024
_OWN_DEPENDENCIES = WORKER_PACKAGES | {"pyzmq", "cryptography", "click", "rich"}
_recall_modules = cache(list_modules)
"""Every map asks about every package. The path of its metadata includes the version."""

Records = dict[str, list[str]]
"""By a name for messages. An empty record marks a file that the run itself has changed, such as a log."""


class InputChanges(NamedTuple):
    """What has changed since results were stored, by the names of the records."""

    used: list[str]
    """What the calls use."""
    others: list[str]
    """What they may use."""
    edited: dict[str, str]
    """The path of each source file among the others."""

    def describe(self) -> str:
        names = [
            FILE + self.edited[name] if name in self.edited else name for name in self.used + self.others
        ]
        return escape_controls(list_some(list(dict.fromkeys(names)), NAMED_MAX))


def select_inputs(variables: Iterable[str]) -> list[str]:
    """Leave out the environment variables that differ between hosts and sessions by design."""
    return [name for name in list(variables) if not belongs_to_host(name)]


def find_file(path: str) -> os.stat_result | None:
    """Return the status of a regular file, and None for any other text."""
    with suppress(OSError, ValueError):
        if stat.S_ISREG((status := fresh_stat(path)).st_mode):
            return status
    return None


def find_signature(path: str) -> Signature | None:
    status = find_file(path)
    return sign_copy(status) if status else None


def _describe_file(path: str) -> list[str]:
    """Return a file's signature, and the digest of a small one, so that a copy counts as unchanged.

    A small file has no signature if that could miss a write, so it is read again. A large one is never read.
    """
    if not (status := find_file(path)):
        return []
    with suppress(OSError):
        is_lasting = secure_path(path, status) is SignatureTrust.LASTING
        if status.st_size <= READ_FILE_BYTES_MAX:
            return [format_file(status) if is_lasting else "", hash_file(path, SHA256).hex()[:32]]
    return [format_copy(status), format_copy(status)]


def describe_read(path: str) -> list[str]:
    record = _describe_file(path)
    return record and [*record, READ]


def _has_changed(path: str, record: Sequence[str]) -> bool:
    status = find_file(path)
    if status is None or (format_file(status) == record[0] and not is_in_memory(status)):
        return False
    return _describe_file(path)[1:] not in ([], [record[1]])


def describe_files(directory: str, texts: Iterable[str]) -> list[list[str]]:
    """Describe the files that strings among a call's arguments name. Each record ends with the index of its string."""
    records = (_describe_file(os.path.join(directory, text)) for text in texts)
    return [[*record, str(index)] for index, record in enumerate(records) if record]


def is_written_by_calls(records: Records, text: str) -> bool:
    return records.get(FILE + text) == []


def find_changed_file(directory: str, records: Iterable[Sequence[str]], texts: Sequence[str]) -> str:
    """Return the name of a file that is no longer as `describe_files` found it. A deleted one does not count."""
    for record in records:
        index = int(record[2])
        if index < len(texts) and _has_changed(os.path.join(directory, texts[index]), record):
            return texts[index]
    return ""


def exempt_outputs(records: Records, directory: str, names: Iterable[str]) -> None:
    """Mark the watched files that a detached run has delivered itself."""
    written = {os.path.normpath(os.path.join(directory, to_local(name))) for name in names}
    for name in records:
        if name.startswith(FILE) and os.path.normpath(os.path.join(directory, name[len(FILE) :])) in written:
            records[name] = []


def describe_warning(reports: WorkerReports) -> Records:
    """Return the record that a call has lacked something outside the project, if one has.

    It applies to all results, because a worker may keep what one call or import has found for later calls.
    """
    return {WARNING: [escape_controls(reports.path_effects[0])]} if reports.path_effects else {}


def _repeat_warning(records: Records, accepts: bool, checkpoint: str) -> None:
    if accepts:
        records.pop(WARNING, None)
    for effect in records.get(WARNING, ()):
        text = f"{checkpoint} may have wrong results, because in an earlier run {effect}"
        remedy = 'Delete it to run the calls again, or pass if_changed="reuse" to accept them.'
        warn_on_stderr(text, f"{text}. {remedy}")


class WatchedInputs:
    """The watched inputs of a function as a whole. `walk` has been through its code.

    Commands have no `reports`, and name their `sources` instead. A change to those during a run is the user's edit.
    They may use any package in `sites`. A package's record has its version and usually its fingerprint.
    """

    def __init__(
        self,
        walk: ValueWalk,
        reports: WorkerReports | None,
        checkpoint: str | os.PathLike[str],
        requirements: Sequence[str] = (),
        sources: Sequence[str] = (),
        sites: Sequence[str] = (),
    ) -> None:
        self._sites = sites
        self._requirements = "\n".join(requirements)
        self._walk = walk
        self._reports = reports
        self._modules = {name.partition(".")[0] for name in walk.modules if isinstance(name, str)}
        named = {text: os.path.abspath(text) for text in walk.texts if find_file(text)}
        package_files = dict(_list_package_files(walk))
        self._importable = {FILE + name for name in package_files if name.endswith(".py")}
        self._code_files = {FILE + name for name in (*package_files, *sources)}
        read_only = package_files | {path: os.path.abspath(path) for path in sources}
        own = os.path.realpath(checkpoint)
        self._files = {
            FILE + name: path
            for name, path in (named | read_only).items()
            if not os.path.realpath(path).startswith(own)  # also its journal
        }
        writable = named.keys() - sources
        self._signatures = {
            name: find_signature(path) for name, path in self._files.items() if name[len(FILE) :] in writable
        }
        """Of the files that calls may write too, as long as they have not."""
        self._edited: list[str] = []
        """The records of source files that have changed. Results of this run make them mixed."""
        self._module_count = 0
        self._environment = dict(os.environ)
        """As the calls get it."""
        self._item_texts: set[str] = set()
        """The first strings among the arguments. One that occurs again may name a file that calls append to."""

    def find_changes(self, records: Records) -> InputChanges:
        packages = self._packages
        changed = [
            name for name, record in records.items() if record and self._differs(name, record, packages)
        ]
        sources = (name for name in records if name.startswith(SOURCE))
        edited = {name: path for name in sources if (path := find_edited_source(name, records[name]))}
        used = [name for name in changed if self._is_used(name, records[name])]
        if self._walk.opaque_parts:  # an edit may have changed how such a value is made
            used += (FILE + path for path in edited.values())
        return InputChanges(used, [*edited, *(name for name in changed if name not in used)], edited)

    def _is_used(self, name: str, record: Sequence[str]) -> bool:
        """Which packages a command imports is unknown."""
        if name.startswith(FILE):
            return name not in self._importable and APPEARED not in record
        return self._reports is not None

    def begin_run(self, records: Records, accepts: bool, checkpoint: str) -> None:
        """Warn about changes since `records` were made, or with `accepts` forget them. Then add what is new."""
        _repeat_warning(records, accepts, checkpoint)
        packages = self._packages
        changes = self.find_changes(records)
        edited = changes.edited
        has_run = REQUIREMENTS in records
        appeared = {name for name in self._files if has_run and APPEARED in records.get(name, [APPEARED])}
        differing = [name for name in records if name.startswith(VARIABLE)]
        changes.others.extend(differing)
        if accepts:
            for name in changes.used + changes.others:
                if READ in records.pop(name, ()):  # no call may read it again
                    records[name] = describe_read(name.removeprefix(FILE))
        elif changes.others:
            self._edited = list(edited)
            text = "reusing %s, although its results were computed with another state of %s. %s"
            option = 'if_changed="%s"' if self._reports else "--if-changed %s"
            remedy = f"Pass {option % 'reuse'} to accept that"
            if changes.others != differing:
                remedy += f", or {option % 'restart'} to start afresh"
            logging.getLogger("zlb").warning(text, checkpoint, changes.describe(), f"{remedy}.")
        records.setdefault(REQUIREMENTS, [self._requirements])
        for name, record in packages.items():
            if name not in records or records[name] == record[:1]:
                records[name] = record
        for name in self._files.keys() - records.keys():
            records[name] = _describe_file(self._files[name])
            if records[name] and name in appeared - self._code_files:
                records[name].append(APPEARED)
        if self._reports:
            accepted = [name.removeprefix(SOURCE) for name in edited]
            records |= describe_sources([*self._walk.sources, *accepted], records)
            records |= self._describe_imported(self._reports, records)

    def note_item(self, texts: Iterable[str]) -> None:
        """Watch for this run's own writes to a file that several calls name, before the second of them starts."""
        for text in texts:
            name = FILE + text
            if text not in self._item_texts:
                if len(self._item_texts) < ITEM_TEXTS_MAX:
                    self._item_texts.add(text)
            elif name not in self._files and len(self._files) < ITEM_TEXTS_MAX:
                self._files[name] = os.path.abspath(text)
                self._signatures[name] = find_signature(self._files[name])

    @cached_property
    def _packages(self) -> Records:
        """Only those that the calls may use get a fingerprint."""
        records = {}
        installed = list_packages() if self._reports else list_packages(self._sites)
        imported = self._modules | set(sys.modules)
        for package, (version, metadata) in installed.items():
            used = self._modules if package in _OWN_DEPENDENCIES else imported
            is_used = not used.isdisjoint(_recall_modules(metadata)) if self._reports else package != "pip"
            records[PACKAGE + package] = [version]
            if is_used and package != "zlb":
                records[PACKAGE + package].append(take_fingerprint(metadata))
        return records

    def _describe_imported(self, reports: WorkerReports, records: Records) -> Records:
        """Return records for the source files that the program or a worker has imported since the last call."""
        news: Records = {}
        if self._module_count != len(sys.modules):
            modules = list(sys.modules)
            self._module_count = len(modules)
            news = describe_sources(modules, records)
        return news | describe_reported(reports.sources, records | news)

    def _differs(self, name: str, record: Sequence[str], packages: Records) -> bool:
        if name == REQUIREMENTS:
            return self._requirements != record[0]
        if name.startswith(ENVIRONMENT):
            return digest_text(os.environ.get(name.removeprefix(ENVIRONMENT))) != record[0]
        if name.startswith(FILE) and READ in record:
            return _has_changed(name.removeprefix(FILE), record)
        if name.startswith(FILE):
            return name in self._files and _has_changed(self._files[name], record)
        current = packages.get(name, [])
        is_used = len(current) > 1
        return is_used and current[: len(record)] != list(record)

    def update(self, records: Records, has_results: bool) -> bool:
        """Add what the run has shown so far. Return whether that was anything new."""
        news = self._read_reports(self._reports, records) if self._reports and has_results else {}
        for name, signature in list(self._signatures.items()):
            if find_signature(self._files[name]) != signature:
                del self._signatures[name]
                news[name] = []
        is_new = any(records.get(name) != record for name, record in news.items())
        records |= news
        return is_new

    def _read_reports(self, reports: WorkerReports, records: Records) -> Records:
        doubtful = (
            name for name, variable in list(reports.differing.items()) if self._walk.has_met(variable)
        )
        news: Records = {VARIABLE + name: [DIFFERED] for name in doubtful}
        for variable in select_inputs(reports.environment):
            if ENVIRONMENT + variable not in records:
                news[ENVIRONMENT + variable] = [digest_text(self._environment.get(variable))]
        news |= {name: mark_mixed(records[name]) for name in self._edited}
        return news | describe_warning(reports) | self._describe_imported(reports, records)


def _list_package_files(walk: ValueWalk) -> Iterator[tuple[str, str]]:
    """Yield the data files of the program's packages that calls use, and the code that they may import by name."""
    used = {name.partition(".")[0] for name in walk.modules if isinstance(name, str)}
    script = getattr(sys.modules.get("__main__"), "__file__", None) or ""
    importable = list_own_names() if walk.imports_by_name else set()
    for name in used | importable:
        if name != "__main__" and is_own(name) and (spec := find_module(name)):
            for file in find_files(spec, {}):
                if (walk.imports_by_name or not file.is_code) and str(file.path) != os.path.abspath(script):
                    yield file.name, str(file.path)
