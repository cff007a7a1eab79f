"""Decides which stored results belong to today's code, and under which keys they are found.

A checkpoint keeps the results of every version of the code, so that a change never destroys any. A version is known
by the digests of its parts: the function, each global that it can reach, the settings. Those digests, and the keys of
the results, depend on how and where they were made. So a version also lists these `KeyForm`s, and today's values are
digested in the same way for comparing.
"""

import json
import logging
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property, partial
from hashlib import sha256
from itertools import starmap
from pathlib import Path
from typing import NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.calls.program.submitter.digests import (
    FUNCTION,
    MODULE,
    ArgumentWalk,
    Move,
    ValueWalk,
    digest_files,
)
from zlb.calls.program.submitter.own_code import digest_code, digest_sources
from zlb.calls.program.submitter.syntax_digests import PYTHON, SyntaxArgumentWalk, SyntaxWalk
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import list_some
from zlb.drivers.system.this_process import DirectoryReader
from zlb.maps.checkpoint.watched_sources import SOURCE, describe_sources, find_edited_source, locate_source
from zlb.maps.older.digests import LEGACY_WALK, AnnotatedWalk, LegacyWalk, infer_python

NAMED_MAX = 5
ORDER, CONTENTS = "the order of a dict", "the contents of common files"
"""Parts whose change is only reported. The second is also the salt of all keys: files that all calls read count as
arguments, so the results of other contents are kept, but not found."""
VERSION = "version="
INCLUDES = "the included paths"
"""A part that only a project with includes has. Unlike with other parts, its coming or going is a change."""
BASELINE = "the project"
"""The record in `CodeVersion.inputs` with the id of its baseline. See `baseline_format.py`."""
RESTART = "the restart"
"""The record there that tells a version from earlier ones with the same code and other inputs."""
RESTARTED = "%s: starting afresh after a change to %s. Its %s results are kept for the earlier code."
WALKS: dict[str, type[ValueWalk]] = {
    LEGACY_WALK: LegacyWalk,
    "code": ValueWalk,
    "code on 3.14": ValueWalk,
    "arguments": ArgumentWalk,
    "syntax": SyntaxWalk,
    "syntax of arguments": SyntaxArgumentWalk,
}
"""By their stored names. New keys come from the last two."""
if sys.version_info[:2] == (3, 14):
    WALKS["code"] = AnnotatedWalk

Closest = list[tuple["CodeVersion", set[str]]]
"""Stored versions, the latest first, each with the parts in which it is known to differ from today's code."""

log = logging.getLogger("zlb")


class CodeChanged(ZlbError):
    """The checkpoint has the results of other code or inputs. A command catches this to word its own remedy."""

    def __init__(self, name: str, parts: Sequence[str]) -> None:
        remedy = (
            'Pass if_changed="restart" to set the old results aside, or if_changed="reuse" to accept them. '
            "To decide yourself when the code counts as changed, name it with version="
        )
        super().__init__(
            f"{name} was written before a change to {list_some(parts, NAMED_MAX)}. {remedy}", ExitCode.USAGE
        )
        self.parts = parts


class KeyForm(NamedTuple):
    """The way in which a run has computed its keys."""

    walk: str
    """A key of `WALKS`."""
    folder: str = ""
    checkpoint: str = ""
    """Where the script and the checkpoint were. Empty if that is not known."""
    python: str = ""
    """Its version, as in `PYTHON`; empty if it is another one, or not known."""

    @property
    def is_of_syntax(self) -> bool:
        return issubclass(WALKS[self.walk], SyntaxWalk)

    def find_move(self, today: KeyForm) -> Move | None:
        """Return how the project has moved since. The same checkpoint for another project is no move."""
        if not self.folder or self.folder == today.folder:
            return None
        new = Path(today.folder)
        old = Path(self.folder)
        while new.name == old.name and min(len(new.parts), len(old.parts)) > 2:
            new, old = new.parent, old.parent
        came_along = self.checkpoint == today.checkpoint.replace(str(new), str(old), 1) != today.checkpoint
        return (str(new), str(old)) if came_along or not os.path.exists(self.folder) else None


@dataclass
class CodeVersion:
    """A version of a map's code, as a checkpoint stores it. Digests are hexadecimal."""

    number: int
    last_run: int = 0
    """Counts the runs of the whole checkpoint."""
    parts: dict[str, str] = field(default_factory=dict)
    forms: list[KeyForm] = field(default_factory=list)
    """Of all runs so far. `parts` has the last one."""
    salts: dict[str, list[str]] = field(default_factory=dict)
    """The salt of each run so far, with the other salts whose results were accepted for it."""
    inputs: dict[str, list[str]] = field(default_factory=dict)
    """See `WatchedInputs`."""
    shared_outputs: list[str] = field(default_factory=list)
    """The files that several calls of one map have written."""

    @classmethod
    def decode(cls, number: int, record: str) -> CodeVersion:
        version = cls(**json.loads(record) | {"number": number})
        version.forms = [KeyForm(*form) for form in version.forms]
        return version

    @property
    def is_from_format_1(self) -> bool:
        """Whether it was begun in a checkpoint of format 1."""
        return any(WALKS[form.walk] is LegacyWalk for form in self.forms)

    @property
    def is_foreign(self) -> bool:
        """Whether another Python may have made its `parts`, so that those with code differ without an edit."""
        return self.forms[-1].python != PYTHON

    @property
    def sources(self) -> dict[str, list[str]]:
        return {name: record for name, record in self.inputs.items() if name.startswith(SOURCE)}

    def note_shared(self, names: Iterable[str]) -> bool:
        """Add to `shared_outputs`. Return whether any name is new."""
        added = set(names).difference(self.shared_outputs)
        self.shared_outputs += added
        return bool(added)

    def encode(self) -> str:
        return json.dumps(asdict(self))


class CurrentCode:
    """The code of this run, to compare with stored versions.

    `code` has everything that decides a result besides the arguments. With a `version`, only its files count.
    """

    def __init__(self, code: Mapping[str, object], version: str | None, path: str | os.PathLike[str]) -> None:
        self._code = {**code, VERSION: version}
        self._is_vouched = version is not None
        walk = "syntax of arguments" if self._is_vouched else "syntax"
        self.form = KeyForm(walk, _find_folder(), os.path.realpath(path), PYTHON)
        self._walks: dict[tuple[type[ValueWalk], Move | None], ValueWalk] = {}
        self.walk = self._walk_code(SyntaxWalk, None)
        self.parts = self._list_parts(self.walk)
        self.has_other_files = False
        """Whether stored results go unused because the common files have changed."""

    def _walk_code(self, kind: type[ValueWalk], move: Move | None) -> ValueWalk:
        if (kind, move) not in self._walks:
            walk = self._walks[kind, move] = kind(None, move)
            steps: dict[str, Callable[[], None]] = {
                name: partial(walk.add, name, value) for name, value in self._code.items()
            }
            if kind in (ValueWalk, SyntaxWalk):
                steps["a special method"] = walk.add_wrapped_methods
                steps["a context variable"] = walk.add_context_values
            for name, step in steps.items():
                try:
                    step()
                except RecursionError:
                    if not self._is_vouched:
                        remedy = 'pass version="1" to vouch for the code yourself'
                        raise ZlbError(
                            f"{name} is nested too deeply to be compared: {remedy}", ExitCode.USAGE
                        ) from None
                    walk.add(VERSION, self._code[VERSION])
        return self._walks[kind, move]

    def _list_parts(self, walk: ValueWalk) -> dict[str, str]:
        if self._is_vouched:
            parts = {VERSION: walk.parts[VERSION]}
        else:
            parts = walk.parts | {ORDER: walk.order.digest()}
            # Only one of two runs may have imported such a module, and set its variables.
            for module in walk.late_imports:
                from zlb.calls.program.submitter.module_state import list_changed_variables

                changed = sorted(walk.parts.keys() & list_changed_variables(module))
                parts[f"the variables of {module}"] = " ".join(changed).encode()
        parts[CONTENTS] = sha256(digest_files(walk.files)).digest()
        return {name: digest.hex() for name, digest in parts.items()}

    def _list_changes(self, version: CodeVersion) -> list[str]:
        """A part comes or goes only with a change to another, or because a module has been imported meanwhile."""
        form = version.forms[-1]
        known = version.parts
        kind = WALKS[form.walk]
        if issubclass(kind, ArgumentWalk):
            kind = SyntaxWalk if form.is_of_syntax else ValueWalk
        changes = []
        for move in {None, form.find_move(self.form)}:
            parts = self._list_parts(self._walk_code(kind, move))
            compared = (parts.keys() & known.keys()) | {INCLUDES}
            changes.append({name for name in compared if parts.get(name) != known.get(name)})
        return sorted(set.intersection(*changes), key=lambda name: (name != FUNCTION, name))

    def continues(self, version: CodeVersion) -> bool:
        """Return whether this is the code of a stored version."""
        return set(self._list_changes(version)) <= {ORDER, CONTENTS}

    def has_files_of(self, version: CodeVersion) -> bool:
        """Return whether a run of a stored version has had today's common files."""
        return self.parts[CONTENTS] in version.salts

    def _select_unreached(self, version: CodeVersion, changes: Sequence[str]) -> list[str]:
        """Return the changed modules for which `WatchedInputs` warns, so that they need not be refused.

        What the code uses of a module are parts of their own. That does not hold for a compiled module, nor for one
        that the code imports itself, which this process may never have run.
        """
        modules = [part.removeprefix(MODULE) for part in changes if part.startswith(MODULE)]
        if not modules:
            return []
        imported = {name for module in self.walk.late_imports for name in digest_sources(module, digest_code)}
        return [
            MODULE + module
            for module in modules
            if module not in imported
            and SOURCE + module in version.inputs
            and locate_source(module).endswith(".py")
        ]

    def choose_version(
        self, stored: Sequence[CodeVersion], counts: Mapping[int, int], if_changed: str, name: str
    ) -> CodeVersion:
        """Return the version to go on with, brought up to date. `stored` begins with the latest."""
        for version in stored:
            version.forms = [
                form._replace(python=form.python or infer_python(form.walk, version.sources))
                for form in version.forms
            ]
        changes = [self._list_changes(version) + self._list_unrecorded(version) for version in stored]
        serious = [[part for part in parts if part not in (ORDER, CONTENTS)] for parts in changes]
        unreached: list[list[str]] = [[] for _ in stored]
        if [] not in serious and if_changed == "error":
            unreached = list(map(self._select_unreached, stored, serious, strict=False))
            serious = [
                [part for part in parts if part not in spared]
                for parts, spared in zip(serious, unreached, strict=True)
            ]
        if [] in serious:
            index = serious.index([])
            version = stored[index]
            self._report_doubts(version, changes[index], if_changed == "reuse", name)
            # These keep their old digests, so that "restart" still sees the changes.
            kept = {part: version.parts[part] for part in unreached[index]}
            if version.forms[-1] != self.form:
                version.parts = {}
            version.parts |= self.parts | kept
        elif stored and if_changed == "error":
            closest = stored.index(self._select_closest(stored, serious)[0][0])
            raise CodeChanged(name, self._name_changes(stored[closest], serious[closest]))
        elif stored and if_changed == "reuse":
            version = self._decide_tie(self._select_closest(stored, serious), counts, name)
            version.parts = self.parts
        else:
            if stored:
                named = list_some(self._name_changes(stored[0], serious[0]), NAMED_MAX)
                log.warning(RESTARTED, name, named, f"{counts[stored[0].number]:,}")
            version = CodeVersion(max(counts, default=0) + 1, parts=self.parts)
        self._note_run(version, reuses=if_changed == "reuse")
        version.last_run = stored[0].last_run + 1 if stored else 1
        return version

    @cached_property
    def _code_parts(self) -> set[str]:
        """The parts that hold some of the user's code, which the two walks digest differently."""
        others = self._list_parts(self._walk_code(ValueWalk, None))
        return {name for name, digest in self.parts.items() if others.get(name, digest) != digest}

    def _name_changes(self, version: CodeVersion, changes: Sequence[str]) -> Sequence[str]:
        code = [part for part in changes if version.is_foreign and part in self._code_parts]
        if not code:
            return changes
        certain = [part for part in changes if part not in code]
        return [*certain, f"the version of Python, or to {list_some(code, NAMED_MAX)}"]

    def _select_closest(self, stored: Sequence[CodeVersion], changes: Sequence[Sequence[str]]) -> Closest:
        """Leave out each version that differs from today's code in all that another does, and in more."""
        if len(stored) == 1:
            return [(stored[0], set())]
        uncompared = self._code_parts if any(version.is_foreign for version in stored) else set()
        differences = [
            {*parts, *(self._list_own(version) - version.parts.keys())} - uncompared
            for version, parts in zip(stored, changes, strict=True)
        ]
        pairs = zip(stored, differences, strict=True)
        return [
            (version, names) for version, names in pairs if not any(others < names for others in differences)
        ]

    def _list_own(self, version: CodeVersion) -> set[str]:
        """Return today's parts with the user's code or data, by the names that they would have in a version."""
        walk = self.walk if version.forms[-1].is_of_syntax else self._walk_code(ValueWalk, None)
        return self._code_parts | walk.data_parts

    def _decide_tie(self, closest: Closest, counts: Mapping[int, int], name: str) -> CodeVersion:
        """Return the version that `reuse` continues: the latest, unless another may have today's results as well."""
        versions = [version for version, _ in closest]
        differences = {list_some(sorted(names), NAMED_MAX) for _, names in closest}
        why = f"they differ from this program in {' or in '.join(sorted(differences))}. Take back one of these changes"
        if len(differences) == 1:
            why = "Python has changed. Run the program once with the former Python, which converts them"
            unedited = [one for one in versions if not any(starmap(find_edited_source, one.sources.items()))]
            has_foreign = any(version.is_foreign for version in unedited or versions[:1])
            versions = (unedited or versions) if has_foreign and self._code_parts else versions[:1]
        if len(versions) == 1:
            return versions[0]
        sizes = " and ".join(f"{counts[version.number]:,}" for version in versions)
        text = f"{name} has {sizes} results of different code, and zlb cannot tell which to reuse: {why}"
        raise ZlbError(f'{text}, or pass if_changed="restart"', ExitCode.USAGE)

    def _list_unrecorded(self, version: CodeVersion) -> list[str]:
        """Return what may have been edited unnoticed, if an early checkpoint has no records of sources."""
        if version.sources or version.forms[-1].is_of_syntax or self._is_vouched:
            return []
        unknown = self.walk.method_parts - version.parts.keys()
        modules = {name for name in self.walk.modules if isinstance(name, str)}
        partly_compared = modules - self.walk.sources - {"__main__"}  # workers do not import the script
        unknown |= describe_sources(partly_compared, {}).keys()
        if WALKS[version.forms[-1].walk] is LegacyWalk:
            legacy = self._walk_code(LegacyWalk, None)
            variables = self._walk_code(ValueWalk, None).data_parts  # whole ones, not their fields
            unknown |= legacy.opaque_parts.keys() | (variables - legacy.parts.keys())
        return [f"{name} (which it has not recorded)" for name in sorted(unknown)]

    def restart(self, former: CodeVersion, counts: Mapping[int, int]) -> CodeVersion:
        """Return a new version of today's code, for other inputs than those of `former`."""
        version = CodeVersion(max(counts) + 1, former.last_run, self.parts)
        version.inputs[RESTART] = [os.urandom(8).hex()]
        self._note_run(version, reuses=False)
        return version

    def _note_run(self, version: CodeVersion, reuses: bool) -> None:
        """Add today's salt and form. A run that `reuses` accepts the results for all other common files."""
        if version.forms and not version.forms[-1].is_of_syntax:
            unedited = (
                name for name, record in version.sources.items() if not find_edited_source(name, record)
            )
            version.inputs |= describe_sources((name.removeprefix(SOURCE) for name in unedited), {})
        salt = self.parts[CONTENTS]
        accepted = version.salts.setdefault(salt, [])
        if reuses:
            accepted[:] = [other for other in reversed(version.salts) if other != salt]
        # A checkpoint of format 1 does not say where it was, so it is taken to have stayed in place.
        here = {"folder": self.form.folder, "checkpoint": self.form.checkpoint}
        earlier = [form if form.folder else form._replace(**here) for form in version.forms]
        version.forms = [*(form for form in earlier if form != self.form), self.form]

    def _report_doubts(
        self, version: CodeVersion, changes: Sequence[str], is_accepted: bool, name: str
    ) -> None:
        """Warn about what may make the results of a matching version stale."""
        salt = self.parts[CONTENTS]
        if CONTENTS not in changes and version.parts[CONTENTS] != salt:  # format 1 lacks some of the files
            version.salts.setdefault(salt, []).append(version.parts[CONTENTS])
        if is_accepted:
            return
        if CONTENTS in changes:
            self.has_other_files = True
            if salt not in version.salts:
                log.warning(
                    "%s: stored results are not used, because a file that all calls get has changed", name
                )
        elif ORDER in changes:
            log.warning("reusing %s, although a dict that the function uses has another order", name)
        if (unknown := self.walk.opaque_parts) and not self._is_vouched:
            text = "reusing %s, although %s cannot be compared with the run that wrote it. %s"
            remedy = 'If that is right, pass if_changed="reuse" or vouch for the code with version=.'
            log.warning(text, name, list_some(sorted(unknown), NAMED_MAX), remedy)


def _find_folder() -> str:
    """Return the folder of the script, or the working directory of a notebook or command."""
    script: str | None = getattr(sys.modules.get("__main__"), "__file__", None)
    if script and script.endswith(".py") and not is_installed(script):
        return os.path.dirname(os.path.realpath(script))
    return os.path.realpath(DirectoryReader().read())
