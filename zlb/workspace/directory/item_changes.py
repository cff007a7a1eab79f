"""Turns the survey of a project's copy into rows of outputs. Both kinds of copy give the same rows."""

import os
import stat
from collections.abc import Collection, Iterator
from pathlib import PurePath

from zlb.drivers.system.raw_files import file_type
from zlb.workspace import change_rows
from zlb.workspace.directory.call_files import OutputFile, Writing
from zlb.workspace.directory.declared_outputs import find_writing, is_consulted
from zlb.workspace.directory.file_tree import TreeSurvey
from zlb.workspace.directory.project_copy import ProjectCopy
from zlb.workspace.directory.running_call import object_to_calls, running
from zlb.workspace.directory.sent_entries import SentEntry
from zlb.workspace.directory.untranslated_outputs import check_name, restore_contents
from zlb.workspace.file_patterns import OUTSIDE, ROOT
from zlb.workspace.notices import DISCARDED_TOPIC, SPARED, notices
from zlb.workspace.parts import is_outside


def list_changes(project: ProjectCopy, survey: TreeSurvey, still_open: Collection[str]) -> list[OutputFile]:
    """Raise `OSError`."""
    rows = []
    has_dropped = False
    caches = set(project.keep_caches(survey.changed))
    spellings = _list_spellings(project)
    for name in sorted(survey.missing.union(survey.changed, project.list_written_beside())):
        parts = name.split("/")
        if "__pycache__" in parts or name in running.project_links or name in caches:
            continue
        if not project.parts.has(name) or OUTSIDE in parts or ROOT in parts:
            if _is_still_directory(project.files.find(name), survey.changed.get(name)):
                continue
            _report_outside(project, name, is_deleted=name in survey.missing)
            has_dropped |= name not in survey.missing
            continue
        seen_at = spellings.get(name) or os.path.normpath(os.path.join(project.files.path, name))
        described = list(_describe(project, name, seen_at, survey.changed.get(name)))
        for file in described:
            # The user's file must not be the one that is open here.
            file.is_disposable &= name not in still_open
        if described and project.why_portable:
            check_name(project.paths, name)
        rows += described
    return _spare_inputs(rows) if has_dropped else rows


def _list_spellings(project: ProjectCopy) -> dict[str | None, str]:
    """Return the path by which the call has written each file of a mirror, in which a name has several."""
    if not project.rules.spellings:
        return {}
    return {project.find_name(path): path for path in running.call.list_written()}


def _is_still_directory(sent: SentEntry | None, status: os.stat_result | None) -> bool:
    """An overlay lists the directories on the way to each change."""
    return bool(sent and status and sent.entry.is_directory and stat.S_ISDIR(status.st_mode))


def _spare_inputs(rows: list[OutputFile]) -> list[OutputFile]:
    """What is dropped may have been made from the deleted files, as by `mv {} ../done/`."""
    kept = []
    for file in rows:
        if change_rows.is_deletion_of_data(file):
            _report_lost("spared", SPARED % file.row[0])
        else:
            kept.append(file)
    return kept


def _describe(
    project: ProjectCopy, name: str, seen_at: str, status: os.stat_result | None
) -> Iterator[OutputFile]:
    sent = project.files.find(name)
    if sent and sent.untranslated:
        sent = sent.untranslated
    path = project.files.tree.locate(name)
    kind = file_type(status) if status else 0
    target = os.readlink(path) if kind == stat.S_IFLNK else ""
    if sent and (kind, target) != (_find_kind(sent), sent.target):
        yield change_rows.describe_deletion(sent.entry, _digest(sent))
        sent = None
    if status is None:
        return
    if kind == stat.S_IFREG:
        yield from _describe_file(project, name, seen_at, status, sent)
    elif kind not in (stat.S_IFDIR, stat.S_IFLNK):
        _report_lost("devices", f"pipes and sockets, such as {name}, are not returned")
    elif sent is None and target:
        yield change_rows.describe_link(name, project.paths.to_home(target))
    elif sent is None:
        yield change_rows.describe_directory(name, status)
    elif not target and sent.entry.mode and (status.st_mode ^ sent.mode) & 0o777:
        yield change_rows.describe_mode(sent.entry, status)


def _describe_file(
    project: ProjectCopy, name: str, seen_at: str, status: os.stat_result, sent: SentEntry | None
) -> Iterator[OutputFile]:
    path = project.files.tree.locate(name)
    if not status.st_mode & stat.S_IRUSR:
        os.chmod(path, status.st_mode | stat.S_IRUSR)
    if project.files.tree.linked and not status.st_mode & 0o222:
        # `cp`, `mv` and `sed -i` pass on the mode of a shared file, which is not read-only at home.
        mode = status.st_mode | (sent.mode & 0o222 if sent else stat.S_IWUSR)
        status = os.stat_result((mode, *status[1:]), {"st_mtime_ns": status.st_mtime_ns})
    if project.why_portable and restore_contents(project.paths, name, path):
        restored = os.lstat(path)
        status = os.stat_result((status.st_mode, *restored[1:]), {"st_mtime_ns": restored.st_mtime_ns})
    writing = find_writing(seen_at, path, status, sent)
    if (
        sent
        and writing is not Writing.REPLACED
        and status.st_size == sent.entry.size
        and sent.is_start_of(path)
    ):
        if (status.st_mode ^ sent.mode) & 0o777 or status.st_mtime_ns != sent.entry.mtime_ns:
            yield change_rows.describe_mode(sent.entry, status)
        return
    if sent:
        digest = "" if writing is Writing.APPENDED else _digest(sent)
        file = change_rows.describe_file(name, path, status, writing, sent.entry, digest, _is_log(seen_at))
    else:
        file = change_rows.describe_file(name, path, status, writing)
    if is_consulted(seen_at, sent):
        change_rows.mark_consulted(file)
    yield file


def _is_log(path: str) -> bool:
    """A file that has merely grown may have been rewritten, and an item's own file must stay fit for a retry."""
    is_appended = running.call.find_opened(path).writing is Writing.APPENDED
    return is_appended and path not in running.call.item_paths


def _find_kind(sent: SentEntry) -> int:
    if sent.entry.blob:
        return stat.S_IFREG
    return stat.S_IFLNK if sent.entry.link else stat.S_IFDIR


def _digest(sent: SentEntry) -> str:
    try:
        return sent.read(
            lambda source: change_rows.digest_version(source, sent.entry.offset, sent.entry.size)
        )
    except OSError:  # the submitter then compares the size and the time
        return ""


def _report_outside(project: ProjectCopy, name: str, is_deleted: bool) -> None:
    import shlex

    text = f"changes outside the project, such as {name}, are not returned"
    if is_outside(name) and not is_deleted and running.observer:
        running.observer.note_created(project.locate(name))
    elif is_outside(name) and notices.are_for_commands:
        entry = project.parts.locate(name)
        parent = PurePath(entry).parent
        # A directory above the project may be too broad to include, which this machine cannot tell.
        if not any(PurePath(part).is_relative_to(parent) for part in project.parts.paths):
            entry = str(parent)
        object_to_calls(f"{text}: create it if it is missing, and add --include {shlex.quote(entry)}")
    else:
        _report_lost("outside", text)


def _report_lost(topic: str, text: str) -> None:
    notices.add(text, f"{DISCARDED_TOPIC}: {topic}")
