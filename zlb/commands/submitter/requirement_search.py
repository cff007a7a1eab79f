"""Finds the outside paths that an item names, in the submitter, and describes what a machine must have there."""

import glob
import os
import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import filterfalse, islice
from typing import Any

from zlb.calls.exchange.command_errors import FIRST_ROUND
from zlb.calls.exchange.host_variables import MACHINE_VARIABLE
from zlb.commands.command_call import CommandCall
from zlb.commands.line.path_words import UNKNOWN, PathWord, WordRole, list_path_words, split_at_unknown
from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import INSTALLED, fill_word, list_variables, mark_values
from zlb.commands.line.simple_commands import list_certain_programs, list_optional_programs
from zlb.commands.line.template import CommandTemplate
from zlb.commands.path_evidence import ListedEntry, digest_entries, list_entries
from zlb.commands.requirements import (
    EQUAL,
    PRESENT,
    SHARED,
    ItemNeeds,
    RequiredPath,
    expand,
)
from zlb.commands.submitter.called_scripts import APPENDING, CACHED_MAX, ScriptReader
from zlb.commands.submitter.path_advice import PathAdvice
from zlb.commands.submitter.plan import CommandPlan
from zlb.commands.worker.missing_programs import list_names
from zlb.core import limits
from zlb.workspace.inputs.input_files import File
from zlb.workspace.outside_paths import (
    PathKind,
    is_scratch,
    is_temporary,
)
from zlb.workspace.project_paths import is_within
from zlb.workspace.sharing_tokens import SharingTokens
from zlb.workspace.warned import warn_on_stderr

_FRAGMENT = re.compile(r"""[^\s=,:@'"()<>|;&`\\]+""")
_PLAIN_PATH = re.compile(r"(?:/[\w.+-]+)+/\w[\w.+-]*")
_COMPILED = b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe"


class RequirementSearch:
    """The search for one run. Without `trusts_peers`, nothing about the files' contents leaves this machine."""

    def __init__(self, plan: CommandPlan, is_remote: bool, trusts_peers: bool, tokens: SharingTokens) -> None:
        self._plan = plan
        self._paths = plan.paths
        self._tokens = tokens
        self._is_remote = is_remote
        self._trusts_peers = trusts_peers
        self._variables = plan.environment
        self._unread_bytes = limits.COMPARED_WHOLE_BYTES_MAX
        self._words: dict[CommandTemplate, list[PathWord]] = {}
        self._has_paths = bool(re.search("[/~$]", plan.line.text + plan.functions))
        # Most words are the same for all items, and most paths lie in a few directories.
        self._resolve = lru_cache(CACHED_MAX)(self._resolve_word)
        self._describe = lru_cache(CACHED_MAX)(self._add_evidence)
        self._resolve_plain = lru_cache(CACHED_MAX)(self._resolve_like_sibling)
        self._has_folder = lru_cache(os.path.isdir)
        self._siblings: dict[tuple[object, ...], RequiredPath] = {}
        """A finished requirement for each directory and use."""
        self._require_for_scripts = lru_cache(CACHED_MAX)(self._read_scripts)
        self._list_sorted = lru_cache(lambda folder: sorted(list_names(folder)))
        self._require_missing = lru_cache(CACHED_MAX)(self._require_missing_folder)
        self._scripts = ScriptReader(plan.project.parts, self._variables) if plan.project else None
        self._own_scripts = list(map(os.path.abspath, filterfalse(self._is_outside, plan.script_paths)))
        self._advice = PathAdvice(plan, trusts_peers)

    def find(self, item: Item, call: CommandCall, line: str, is_in_directory: bool) -> ItemNeeds | None:
        """`line` is from `find_line`. With `is_in_directory`, a `DirectoryProof` covers its data."""
        words = list(list_path_words(line, self._variables.keys())) if line else self._list_words(item)
        if not (line or self._plan.project or self._has_paths or "/" in "".join(call.values)):
            return None  # as for most short commands, which must not be slowed
        self._paths.stat_file.cache_clear()
        filled = [_fill(word, call.values) for word in words]
        scratch = self._find_scratch(filled)
        scripts = self._scripts.list_called(filled, self._own_scripts) if self._scripts else ()
        of_scripts = self._require_for_scripts(tuple(scripts))
        found = list(of_scripts.paths)
        for word, whole in zip(words, filled, strict=True):
            if not self._may_lead_outside(whole) or whole.text.rstrip("/") in scratch:
                continue
            if not is_in_directory and _PLAIN_PATH.fullmatch(whole.text):
                found += self._resolve_plain(whole)
            else:
                found += self._resolve(whole, _make_pattern(word.text, call.values))
        if is_in_directory:
            found = [path for path in found if INSTALLED.fullmatch(path.shown)]
        paths = tuple(self._complete(found, call))
        is_remote_line = bool(line) and self._is_remote
        if not (paths or of_scripts.variables or is_remote_line):
            return None
        variables = of_scripts.variables
        if is_remote_line and self._trusts_peers and not is_in_directory:
            variables += self._list_line_variables(line)
        appends = of_scripts.appends or APPENDING.search(line or self._plan.line.text)
        advice, single = self._advice.advise(paths)
        needs = ItemNeeds(paths, advice, bool(appends), variables=variables, single_advice=single)
        if line:
            certain = list_certain_programs(line, self._plan.function_names)
            optional = sorted(list_optional_programs(line))
            needs = needs._replace(programs=tuple(certain), optional_programs=tuple(optional))
        if any(map(_has_easier_terms, paths)):
            needs = needs._replace(round_mark=FIRST_ROUND)
        return needs

    def _list_line_variables(self, line: str) -> tuple[tuple[str, str], ...]:
        """Return the exported variables and functions that an item names, unless all items get them."""
        variables = []
        for name, value in list_variables(line).items():
            if value is not None and not (
                MACHINE_VARIABLE.fullmatch(name) or self._plan.sends_variable(name)
            ):
                variables.append((name, value))
        return tuple(variables)

    def _complete(self, paths: list[RequiredPath], call: CommandCall) -> Iterator[RequiredPath]:
        for path in dict.fromkeys(paths):
            if path.evidence:
                yield path
            elif not self._is_sent(path, call):
                yield self._describe(path)

    def _resolve_like_sibling(self, word: PathWord) -> list[RequiredPath]:
        """A shortcut for `/data/{}`: the files of a directory differ only in name and contents, and so do new names."""
        path = word.text
        folder, _, name = path.rpartition("/")
        if not self._has_folder(folder):
            return self._resolve_word(word, "")
        file = self._paths.stat_file(path)
        if not self._is_ordinary(word, file):
            return self._resolve_word(word, "")
        use = folder, file is None, word[1:]
        if sibling := self._siblings.get(use):
            with suppress(OSError):  # the long way handles what cannot be read
                evidence = self._tokens.describe(self._paths.resolve(folder), is_input=_is_input(sibling))
                if sibling.evidence == evidence:
                    return [self._rename(sibling, path, file)]
        found = list(map(self._describe, self._resolve_word(word, "")))
        for required in found:
            is_typical = (required.shown, required.new_entry) in ((path, ""), (folder, name))
            if is_typical and required.evidence and len(self._siblings) < CACHED_MAX:
                self._siblings[use] = required
        return found

    def _is_ordinary(self, word: PathWord, file: os.stat_result | None) -> bool:
        """Return whether the word names an input that is no program, or nothing, and no option singles it out."""
        path = word.text
        if self._paths.find_peer_path(path) or not self._is_outside(path):
            return False
        if file:
            return word.role is WordRole.ARGUMENT and not file.st_mode & 0o111
        return not (os.path.lexists(path) or self._may_name_index(path))

    def _rename(self, sibling: RequiredPath, path: str, file: os.stat_result | None) -> RequiredPath:
        """The fields that are empty in the sibling stay so. Raise `OSError`."""
        written = sibling.written and path
        if file:
            replica = self._digest((ListedEntry(path, file.st_size),))
            return sibling._replace(shown=path, spelling=path, pattern=path, written=written, **replica)
        name = path.rpartition("/")[2]
        substitute = sibling.substitute and path
        output = sibling.output and name
        return sibling._replace(substitute=substitute, output=output, new_entry=name, written=written)

    def _read_scripts(self, scripts: tuple[str, ...]) -> ItemNeeds:
        found: list[RequiredPath] = []
        variables: dict[str, str] = {}
        appends = False
        for file in scripts:
            assert self._scripts is not None
            script = self._scripts.read(file)
            variables |= script.variables
            appends |= script.appends
            scratch = self._find_removed(script.words)
            for word in script.words:
                if word.text.rstrip("/") not in scratch:
                    paths = self._resolve_in_script(word, script.is_translatable)
                    found += (path._replace(script=os.path.basename(file)) for path in paths)
        first = tuple(dict.fromkeys(found))[: limits.SCRIPT_PATHS_MAX]
        unsent = tuple(pair for pair in variables.items() if not self._plan.sends_variable(pair[0]))
        return ItemNeeds(first, "", appends, variables=unsent if self._is_remote else ())

    def _resolve_in_script(self, word: PathWord, is_translatable: bool) -> Iterator[RequiredPath]:
        project = self._plan.project
        assert project is not None
        path = expand(word.text, self._variables)
        if "/" in path and word.text != "\0HOME\0" and not self._is_scratch(path):
            yield from self._resolve(word, _make_pattern(word.text, ()))
        if not (is_translatable and project.is_mirrored):
            for part in (*project.parts.paths, *project.aliases):
                if re.search(rf"(?<![\w./\0]){re.escape(part)}(?![\w.-])", word.text):
                    # With `/.` before it, a portable copy leaves the path as it is in the script.
                    yield RequiredPath(part, f"/.{part}", SHARED)
                elif word.text.startswith("\0HOME\0") and is_within(path, part) and not project.is_mirrored:
                    yield RequiredPath(part, self._respell(part, word.text), SHARED)

    def _list_words(self, item: Item) -> list[PathWord]:
        plan = self._plan
        template = plan.find_template(item)
        if template not in self._words:
            texts = plan.transfers.place_text(mark_values(template)), plan.functions
            names = self._variables.keys()
            self._words[template] = [word for text in texts for word in list_path_words(text, names)]
        return self._words[template]

    def _may_lead_outside(self, word: PathWord) -> bool:
        """In a project, any argument may be a link."""
        if "/" in word.text or "\0" in word.text:
            return True
        if word.role is WordRole.PROGRAM:
            return False
        return bool(self._plan.project or word.directories)

    def _find_removed(self, words: Sequence[PathWord]) -> set[str]:
        """Return the words for new paths that are removed again."""
        if not any(word.is_removed for word in words):
            return set()
        last_uses = {word.text: word for word in words}.values()
        removed = [
            word for word in last_uses if word.is_removed and word.text and not glob.has_magic(word.text)
        ]
        new = tuple(os.path.join(word.text, "") for word in removed if not self._exists(word))
        return {word.text.rstrip("/") for word in words if f"{word.text}/".startswith(new)}

    def _find_scratch(self, words: Sequence[PathWord]) -> set[str]:
        """Like `_find_removed`, and also those for temporary files with their directories."""
        scratch = self._find_removed(words)
        for word in words:
            path = expand(word.text, self._variables)
            if word.role is not WordRole.OUTPUT or word.text in scratch or not self._is_scratch(path):
                continue
            scratch.update((word.text, os.path.dirname(word.text)))
            is_used_again = any(
                other.text == word.text and other.role is WordRole.ARGUMENT for other in words
            )
            if is_used_again or self._paths.find_peer_path(path.replace(UNKNOWN, "*")):
                continue
            if self._plan.project and self._is_remote:
                text = f"{path.replace(UNKNOWN, '*')} is temporary, so it stays on the machine that writes it"
                warn_on_stderr("temporary output", f"{text}: to keep it, write it into the project")
        return scratch

    def _exists(self, word: PathWord) -> bool:
        return os.path.lexists(expand(self._join(word.directories, word.text), self._variables))

    def _is_scratch(self, path: str) -> bool:
        path = path.replace(UNKNOWN, "*")
        if not (os.path.isabs(path) and is_temporary(path) and self._is_outside(path)):
            return False
        return self._plan.project is None or is_scratch(path, self._plan.project.root)

    def _resolve_word(self, word: PathWord, pattern: str) -> list[RequiredPath]:
        """A path may also follow an option, as in `--in=a.txt` or `-Idir`, or be in the code for an interpreter."""
        whole = list(self._resolve_path(word, pattern))
        is_one_path = word.text.startswith("/") and _FRAGMENT.fullmatch(word.text)
        if is_one_path or word.role is not WordRole.ARGUMENT or self._exists(word):
            return whole
        after_option = re.sub(r"^[\w.-]+=|^-\w", "", word.text)
        texts = [after_option]
        if not self._exists(word._replace(text=after_option)):
            texts += (text for text in _FRAGMENT.findall(after_option) if text != os.pardir)
        parts: list[RequiredPath] = []
        for text in dict.fromkeys(texts):
            if text == word.text:
                parts += whole
            else:
                parts += self._resolve_path(word._replace(text=text), _make_pattern(text, ()))
        # A list such as `/data/a,/data/b` is not the name of a new file.
        return [path for path in parts if not re.search("[,:]", path.substitute)] or parts

    def _resolve_path(self, word: PathWord, pattern: str) -> Iterator[RequiredPath]:
        spelling = self._join(word.directories, word.text)
        path = expand(spelling, self._variables).replace(UNKNOWN, "*")
        if not word.text or spelling.startswith(UNKNOWN):
            return
        if not (self._plan.project or os.path.isabs(path)):
            return
        if self._paths.find_peer_path(path) and self._is_outside(path):
            yield from self._link_peer_path(path)
            # See `worker/movable_paths.py`.
            if word.is_replaced and not (word.is_followed or word.is_removed):
                moved = RequiredPath(path, spelling, PRESENT, kind=PathKind.DECLARED.value)
                yield moved._replace(
                    pattern=self._join_pattern(word, pattern), shown_pattern=pattern and path
                )
            return
        for required in self._require(word, pattern, spelling, path):
            details: dict[str, Any] = {}
            if self._paths.is_in_cache(path):
                details["is_in_cache"] = True
            if word.is_written:
                details["is_followed"] = word.is_followed
                details["is_removed"] = word.is_removed
                details["written"] = self._join_pattern(word, pattern)
            yield required._replace(**details) if details else required

    def _join_pattern(self, word: PathWord, pattern: str) -> str:
        return self._join(list(map(_escape, word.directories)), pattern or _escape(word.text))

    def _link_peer_path(self, path: str) -> Iterator[RequiredPath]:
        """Nothing is checked, but a portable copy needs a link if the path leaves it by `..`."""
        normal = os.path.normpath(path)
        if not normal.startswith(os.pardir):
            return
        declared = self._paths.find_peer_path(path)
        while os.path.basename(os.path.dirname(normal)) not in ("", os.pardir):
            normal = os.path.dirname(normal)
        if glob.has_magic(normal):
            normal = os.path.relpath(declared)
        yield RequiredPath(normal, normal, PRESENT, kind=PathKind.DECLARED.value)

    def _require(self, word: PathWord, pattern: str, spelling: str, path: str) -> Iterator[RequiredPath]:
        """`path` is what the word's `spelling` means on this machine."""
        is_read = word.role in (WordRole.PROGRAM, WordRole.ARGUMENT)
        folder = os.path.dirname(path)
        is_plain = spelling == path and not pattern and word.role is WordRole.ARGUMENT
        if is_plain and folder and not os.access(folder, os.F_OK):
            yield from self._require_missing(folder)
            return
        if is_read and _is_present(path):
            yield from self._require_existing(word, spelling, path)
            return
        if is_read and (pattern or self._may_name_index(path)):
            pattern = pattern or f"{glob.escape(word.text)}.*"
            pattern = self._join_pattern(word, pattern)
            matches = glob.iglob(expand(pattern, self._variables, glob.escape))
            if first := list(islice(filter(os.path.exists, matches), limits.COMPARED_ENTRIES_MAX)):
                if match := next(filter(self._matters, first), ""):
                    spelling = self._respell(match, spelling)
                    found = RequiredPath(
                        match, spelling, EQUAL, pattern=pattern, is_followed=word.is_followed
                    )
                    yield found._replace(shown_pattern=path)
                return
        if word.is_marker and os.path.dirname(spelling) == "\0HOME\0":  # a home cannot be included
            if self._is_remote and self._is_outside(path):
                text = f"{path} does not exist here, so each machine tests or touches its own"
                warn_on_stderr("marker", f"{text}: to share it, put it into a project")
        elif word.role is not WordRole.PROGRAM:
            yield from self._require_directory(word.role, spelling, path)

    def _may_name_index(self, path: str) -> bool:
        """An index is named by the common start of its files, as in `bwa mem /ref/hg38`."""
        folder, name = os.path.split(path)
        if not glob.has_magic(
            folder
        ):  # listing a directory for each of its outputs would take quadratic time
            names = self._list_sorted(folder or os.curdir)
            place = bisect_left(names, f"{name}.")
            if place == len(names) or not names[place].startswith(f"{name}."):
                return False
        return self._matters(path)

    def _join(self, directories: Sequence[str], text: str) -> str:
        for directory in reversed(directories):
            if text.startswith(UNKNOWN) or os.path.isabs(expand(text, self._variables)):
                break
            text = os.path.join(directory, text)
        return text

    def _require_existing(self, word: PathWord, spelling: str, path: str) -> Iterator[RequiredPath]:
        if not self._matters(path):
            if word.role is WordRole.PROGRAM and os.path.isabs(path) and self._is_installed_outside(path):
                yield RequiredPath(path, spelling, PRESENT)
        elif _is_built_for_machine(path):
            yield RequiredPath(path, spelling, PRESENT)
        else:
            pattern = _escape(spelling)
            yield RequiredPath(path, spelling, EQUAL, pattern=pattern, is_followed=word.is_followed)

    def _require_directory(self, role: WordRole, spelling: str, path: str) -> Iterator[RequiredPath]:
        """Handle an output, or a path that does not exist here, which is an output or a peer's own file."""
        nearest = path
        missing = ""
        if role is WordRole.OUTPUT and self._is_old_output(path):  # it may be gone when the item starts
            missing = path
            nearest = os.path.dirname(path)
        while nearest and nearest != missing and not _is_present(nearest):
            missing = nearest
            nearest = os.path.dirname(nearest)
        if not (nearest and self._matters(nearest)):
            return
        new_entry = os.path.basename(missing)
        output = ""
        substitute = ""
        if role is WordRole.OUTPUT and missing == path:
            output = new_entry
        elif missing and role is not WordRole.NEW_DIRECTORY:
            substitute = self._respell(missing, spelling)
        spelling = self._respell(nearest, spelling)
        yield RequiredPath(nearest, spelling, SHARED, substitute, output=output, new_entry=new_entry)

    def _require_missing_folder(self, folder: str) -> list[RequiredPath]:
        """All arguments in a directory that does not exist here have the same requirement."""
        return list(self._require_directory(WordRole.ARGUMENT, folder, folder))

    def _is_old_output(self, path: str) -> bool:
        is_file = os.path.isfile(path) and not os.path.islink(path)
        return is_file and self._matters(path) and self._matters(os.path.dirname(path))

    def _respell(self, path: str, model: str) -> str:
        """Return a path with the variables that another spelling has in their common start."""
        while "\0" in model:
            start = expand(model, self._variables)
            if f"{path}/".startswith(f"{start}/"):
                return model + path.removeprefix(start)
            model = os.path.dirname(model)
        return path

    def _is_outside(self, path: str) -> bool:
        return not (self._plan.project and self._paths.locate(path) is PathKind.INCLUDED)

    def _is_installed_outside(self, path: str) -> bool:
        """The project's own `.venv/bin/python` is a link that leads outside."""
        return self._is_outside(os.path.dirname(path)) and self._is_outside(path)

    def _matters(self, path: str) -> bool:
        return self._paths.locate(path) is PathKind.DATA

    def _is_sent(self, path: RequiredPath, call: CommandCall) -> bool:
        """An absolute path that is sent has been replaced by that of its copy, so it is never found."""
        if os.path.isabs(path.shown):
            return False
        files = *self._plan.transfers.common, *call.files
        return any(isinstance(file, File) and file.includes(path.shown) for file in files)

    def _add_evidence(self, path: RequiredPath) -> RequiredPath:
        """Add all that a worker needs to tell whether it shares the path, or has something that will do instead."""
        if not self._is_remote or path.level == PRESENT:
            return path
        is_read_by_script = bool(path.script) and not path.written
        details: dict[str, Any] = {
            "kind": self._paths.classify(path.shown, path.new_entry, is_read_by_script).value
        }
        with suppress(OSError):  # what cannot be read has no replica
            real = self._paths.resolve(path.shown)
            file = None if path.new_entry else self._paths.stat_file(real)
            is_directory = not file and os.path.isdir(real)
            if is_directory:
                evidence = self._tokens.describe(real, is_named=not path.new_entry, is_input=_is_input(path))
            else:
                evidence = self._tokens.describe(os.path.dirname(real), is_input=_is_input(path))
            details["is_directory"] = is_directory
            details["evidence"] = tuple(evidence)
            if path.pattern:
                details |= self._describe_replica(path.pattern, file is not None)
        return path._replace(**details)

    def _describe_replica(self, pattern: str, is_file: bool) -> dict[str, Any]:
        entries = list_entries(expand(pattern, self._variables, glob.escape))
        if not entries or (len(entries) == 1 and not is_file):  # an empty directory has its own rule
            return {}
        return self._digest(entries)

    def _digest(self, entries: tuple[ListedEntry, ...]) -> dict[str, Any]:
        read_bytes = self._allot([entry.size for entry in entries])
        return {"read_bytes": read_bytes, "digest": digest_entries(entries, read_bytes)}

    def _allot(self, sizes: Sequence[int]) -> int:
        """Return how much of each file to read. A run on a shared disk must not wait for all its inputs."""
        if not self._trusts_peers:
            return 0
        if sum(sizes) > self._unread_bytes:
            return limits.COMPARED_SAMPLE_BYTES // len(sizes)
        self._unread_bytes -= sum(sizes)
        return max(sizes)


def _fill(word: PathWord, values: Sequence[str]) -> PathWord:
    if "\0" not in word.text and not word.directories:
        return word
    directories = tuple(fill_word(directory, values) for directory in word.directories)
    return word._replace(text=fill_word(word.text, values), directories=directories)


def _make_pattern(text: str, values: Sequence[str]) -> str:
    """Return nothing unless the word may stand for several paths. A value never does."""
    if not glob.has_magic(text):
        return ""
    return fill_word("*".join(split_at_unknown(text)), list(map(glob.escape, values)))


def _escape(text: str) -> str:
    if not glob.has_magic(text):
        return text
    return "*".join(map(glob.escape, split_at_unknown(text)))


def _is_present(path: str) -> bool:
    """Like `os.path.exists`, which builds a status or an exception."""
    return "\0" not in path and os.access(path, os.F_OK)


def _is_built_for_machine(path: str) -> bool:
    """Machines may have different builds of a compiled program, or of a directory of programs."""
    if not os.access(path, os.R_OK | os.X_OK):
        return False
    if not os.path.isfile(path):
        return os.path.basename(path) == "bin"
    with open(path, "rb") as file:
        return file.read(4) in _COMPILED


def _is_input(path: RequiredPath) -> bool:
    return path.level == EQUAL and not path.written


def _has_easier_terms(path: RequiredPath) -> bool:
    """Return whether a machine that declines the item for this path may accept it in the last round."""
    may_write_replica = bool(path.written and path.digest)
    return may_write_replica or path.is_in_cache or path.kind in (PathKind.HIDDEN, PathKind.EMPTY)
