"""What `zlb run` runs for each item, and what a checkpoint knows it by."""

import hashlib
import logging
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.exchange.host_variables import MACHINE_VARIABLE
from zlb.calls.exchange.regional_settings import REGIONAL_VARIABLES, list_withheld, read_language
from zlb.calls.packing.resources import WORKER_VARIABLES
from zlb.commands.command_call import CommandCall, CommandCode
from zlb.commands.display import RunDisplay
from zlb.commands.execution import CommandIdentity, ShellCommand
from zlb.commands.line.path_words import is_shell_script
from zlb.commands.line.placeholders import (
    SLOT,
    Item,
    PlaceholderSyntax,
    Template,
    check_groups,
    refuse_values,
)
from zlb.commands.line.references import (
    fill_word,
    join_read_words,
    list_inputs,
    list_redirections,
    list_script_variables,
    list_scripts,
    list_variables,
    mark_values,
    read_script,
)
from zlb.commands.line.template import BASH_WORDS, CommandTemplate
from zlb.commands.older.keys import encode_old_key
from zlb.commands.settings import IMPLIED_VARIABLES, CommandSettings
from zlb.commands.submitter.transfers import Transfers, is_moved, place_values
from zlb.commands.variables import name_function, resolve_search_path
from zlb.commands.worker.process import OPTIONLESS_BUILT_INS
from zlb.core.text_input import InputError
from zlb.drivers.system.private_files import read_umask
from zlb.store.digests import SHA256, hash_file
from zlb.workspace.inputs.input_files import OutputPatterns
from zlb.workspace.outside_paths import PathClassifier, read_peer_paths

if TYPE_CHECKING:
    from zlb.calls.packing.run_packages import RunPackages
    from zlb.commands.submitter.script_files import ScriptFiles
    from zlb.workspace.project.definition import Project
    from zlb.workspace.project.project_files import ProjectFiles

TEMPORARY = "..."
"""As in GNU parallel, the `--workdir` that stands for a temporary directory on each machine."""
SHELL_PART = "--shell"
"""The name of the shell in `list_code`."""
_BUILT_IN_FILES = frozenset(("kill", "printf", "pwd", "test"))
"""bash's own differ from the files of these names."""
_UNKNOWN_COLUMN = re.compile(r"'[^']*'|(?<!\$)(\{[^\W\d][\w -]*[/.]*\})")

log = logging.getLogger("zlb")


class CommandLine(NamedTuple):
    """What the user has asked for."""

    text: str
    width: int | None = 1
    """How many values an item has; None if rows are split into any number of columns."""
    is_grouped: bool = False
    """Whether items are groups, of which the last may have fewer values."""
    syntax: PlaceholderSyntax = PlaceholderSyntax()
    sends: Sequence[str] = ()
    returns: Sequence[str] = ()
    shell: str = ""
    workdir: str = ""
    env: Sequence[str] = ()
    project: Project | None = None
    tag_text: str = ""
    is_piped: bool = False
    peer_paths: Sequence[str] = ()
    is_on_engine: bool = False
    items_are_commands: bool = False


class _Variant(NamedTuple):
    """The command for items of one width."""

    template: CommandTemplate
    code: CommandCode
    evaluating_code: CommandCode
    own_inputs: Sequence[str]
    """Those of `list_inputs` that depend on the item."""


class CommandPlan:
    """An analysed command line. Raises `ValueError` for all that is wrong whatever the item."""

    def __init__(self, line: CommandLine) -> None:
        self.line = line
        self.shell = line.shell
        """Empty for bash. The owner sets it if a checkpoint calls for another."""
        self.transfers = Transfers(line.sends, line.returns, line.syntax, line.project)
        self.project = _open_project(line.project, self.transfers) if line.project else None
        peer_paths = read_peer_paths(line.peer_paths)
        parts = None
        if self.project:
            self.project.peer_paths = peer_paths
            parts = self.project.parts
        self.paths = PathClassifier(parts, peer_paths)
        self.directory = _choose_directory(line.workdir, self.transfers.is_used)
        self._forced = _read_forced_variables(line.env)
        self._variables = list_variables(
            " ".join([line.text, *(name for name in line.env if "=" not in name)])
        )
        self._umask = read_umask()
        self._variants: dict[int, _Variant] = {}
        self._needed_width = self._find_needed_width()
        self._width = max(self._needed_width, 1) if line.width is None else line.width
        self.command = self._find_variant(self._width).template
        self.common_inputs = [word for word in list_inputs(self.command) if "\0" not in word]
        """The words that may be files which all commands read."""
        self._tag = Template(line.tag_text, line.syntax, self._width)
        self.uses_slots = SLOT in self.command.fields + self._tag.fields
        self._check_placeholders()
        self._check()
        scripts = list_scripts(mark_values(self.command), self.directory)
        self.script_paths = list(scripts.values())
        self._scripts = {word: hash_file(path, SHA256) for word, path in scripts.items()}
        for word, path in scripts.items():
            if path == os.path.join(self.directory, word):  # not a tool on the PATH
                self._variables |= list_script_variables(path)
        if self.project:
            for path in self.script_files.sources:  # what the scripts import, and build files
                if self.project.parts.name_of(path):  # not a part of a tool on the PATH
                    self._variables |= list_script_variables(path)
        self._force_moved_paths()
        self.packages: RunPackages | None = None
        if self.project:
            from zlb.commands.submitter.python_packages import choose_packages

            text = f"{join_read_words(self.command)}\n{self.functions}"
            self.packages = choose_packages(
                text,
                self.script_paths,
                self.project.root,
                self.project.parts.paths,
                *self.project.conda,
                line.is_on_engine,
            )
            self._choose_copy(self.project)

    def _choose_copy(self, project: ProjectFiles) -> None:
        from zlb.commands.copy_demands import find_service, spells_with_home
        from zlb.commands.submitter.python_packages import join_code

        code = join_code(f"{self.line.text}\n{self.functions}", self.script_paths)
        project.service = find_service(code)
        project.is_mirrored |= spells_with_home(code, project.home, [project.root, *project.aliases])

    def _force_moved_paths(self) -> None:
        """A variable with the absolute path of a file that is sent must lead to its copy on every machine."""
        for name, value in self._variables.items():
            if value and not MACHINE_VARIABLE.fullmatch(name) and name not in self._forced:
                placed = self.transfers.place_text(value)
                if placed != value:
                    self._forced[name] = placed

    @property
    def may_use_directory(self) -> bool:
        """Commands with a project or files of their own, or in a temporary directory, never run in `directory`."""
        return not (self.transfers.is_used or self.project) and self.line.workdir != TEMPORARY

    @property
    def functions(self) -> str:
        """The code of the exported functions that the command may call."""
        variables = self._variables
        return "\n".join(code for name, code in variables.items() if code and name.startswith("BASH_FUNC_"))

    @cached_property
    def environment(self) -> dict[str, str]:
        """The variables of a command on this machine."""
        return os.environ | self._forced

    @cached_property
    def function_names(self) -> set[str]:
        """Of all exported functions."""
        exported = (name for name in self.environment if name.startswith("BASH_FUNC_"))
        return {name.removeprefix("BASH_FUNC_").removesuffix("%%") for name in exported}

    @cached_property
    def script_files(self) -> ScriptFiles:
        """Those that are not among the common files of `--send`."""
        return self.search_scripts(join_read_words(self.command), *self.script_paths)

    def search_scripts(self, words: str, *scripts: str) -> ScriptFiles:
        """Return the files that these words of a command, and its scripts, refer to."""
        from zlb.commands.submitter.script_files import ScriptFiles, find_script_files

        python_path = (os.environ | self._forced).get("PYTHONPATH", "").split(os.pathsep)
        editable = "src", *sys.path  # the usual layout, and the installs in our own environment
        folders = [os.path.join(self.directory, folder) for folder in (*python_path, *editable)]
        found = find_script_files(f"{words}\n{self.functions}", scripts, [self.directory, *folders])
        return ScriptFiles(*map(self._drop_sent, found))

    def _drop_sent(self, paths: list[str]) -> list[str]:
        sent = tuple(os.path.realpath(file) + os.sep for file in self.transfers.common)
        return [path for path in paths if not (path + os.sep).startswith(sent)]

    def _find_needed_width(self) -> int:
        texts = self.line.text, *self.transfers.own_sends, *self.transfers.returns
        return max(self.transfers.find_template(text, 0).needed_width for text in texts)

    def _check_placeholders(self) -> None:
        line = self.line
        files = " ".join([*line.sends, *line.returns])
        if line.is_piped:
            refuse_values(f"{line.text} {line.tag_text} {files}", line.syntax)
        if "{%}" in files:
            raise ValueError(
                "--send and --return cannot have {%}, which is chosen later: use {#} or --project"
            )
        needed = self._needed_width
        if line.width is not None:
            needed = max(needed, self._tag.needed_width)
        if needed > self._width:
            source = "lists of items, each after ':::', or --colsep or -N" if line.width == 1 else "values"
            raise ValueError(f"{{{needed}}} needs {needed} {source}")
        if line.is_grouped and self._width > 1:
            check_groups(f"{self.command.text} {line.tag_text}", line.syntax)
        unknown = _UNKNOWN_COLUMN.findall(self.command.join(" " * len(self.command.fields)))
        if line.syntax.names and any(unknown):
            names = ", ".join(map(repr, line.syntax.names))
            raise ValueError(f"{max(unknown)} is not a column: the header has {names}")

    def _check(self) -> None:
        line = self.line
        for name in self._variables:
            if name in ("PARALLEL_SEQ", "PARALLEL_JOBSLOT", "PARALLEL_PID", "PARALLEL_TMP"):
                raise ValueError(
                    f"${name} is not set by zlb: use {{#}} for the item's number, {{%}} for its slot, or mktemp"
                )
        if re.search(r"(?<!\$)\{0\}", line.text) and "{0}" not in line.syntax.literals:
            log.warning("{0} is text here, unlike in GNU parallel: write {} for the item")
        if line.shell:
            _check_shell(line.shell)

    def _find_variant(self, width: int) -> _Variant:
        if width not in self._variants:
            line = self.line
            template = CommandTemplate(line.text, line.syntax, width, line.is_piped)
            placed = CommandTemplate(self.transfers.place_text(line.text), line.syntax, width, line.is_piped)
            words = tuple(map(tuple, placed.words))
            is_plain = words and not (line.shell or self._is_shell_word(words[0][0]))
            redirections = list_redirections(f"{mark_values(placed)}\n{self._read_called_code(template)}")
            code = CommandCode(placed.script, words if is_plain else (), tuple(redirections))
            own_inputs = [word for word in list_inputs(template) if "\0" in word]
            evaluating_code = code._replace(script=placed.evaluating_script, words=())
            self._variants[width] = _Variant(template, code, evaluating_code, own_inputs)
        return self._variants[width]

    def _read_called_code(self, template: CommandTemplate) -> str:
        """Return the functions and shell scripts that a command calls, if its files are delivered."""
        if not (self.project or self.transfers.is_used):
            return ""
        texts = [self.functions]
        for path in list_scripts(mark_values(template), self.directory).values():
            code = os.fsdecode(read_script(path))
            if is_shell_script(path, code):
                texts.append(code)
        return "\n".join(texts)

    def _is_shell_word(self, word: str) -> bool:
        return word in BASH_WORDS or word in _BUILT_IN_FILES or name_function(word) in self._variables

    def _choose_variant(self, item: Item) -> _Variant:
        return self._find_variant(len(item) if self._width else 0)

    def find_template(self, item: Item) -> CommandTemplate:
        return self._choose_variant(item).template

    def find_line(self, item: Item, values: Sequence[str]) -> str:
        """Return the item's whole command line if the item is code, and otherwise nothing."""
        if self.line.items_are_commands:
            return " ".join(item)
        template = self.find_template(item)
        return template.show(values) if template.is_code(values) else ""

    def list_own_inputs(self, item: Item, number: int) -> list[str]:
        """Return the words that may be files which only this item's command reads."""
        variant = self._choose_variant(item)
        values = variant.template.read(item, number)
        return [fill_word(word, values) for word in variant.own_inputs]

    def find_own_code(self, item: Item, values: Sequence[str]) -> CommandCode | None:
        """Return None unless the item calls for another script than the function has."""
        variant = self._choose_variant(item)
        if variant.template.is_code(values):
            return variant.evaluating_code
        return None if variant.code == self._variants[self._width].code else variant.code

    def show(self, item: Item, number: int) -> str:
        return self.describe().show(item, number)

    def describe(self) -> RunDisplay:
        """Return what printing its commands takes, without the options of a run."""
        line = self.line
        return RunDisplay(
            line.text,
            line.syntax,
            bool(self._width),
            self.transfers.is_used,
            tag_text=os.fsencode(line.tag_text),
            is_piped=line.is_piped,
        )

    def make_function(
        self, settings: CommandSettings, shares_variables: bool = True, is_remote: bool = False
    ) -> ShellCommand:
        """Add the shell and the variables to `settings`. Without `shares_variables`, only LANG and --env travel.

        Raise `InputError` if the command uses another one then.
        """
        named, of_machine = self._divide_variables()
        language = os.environ.get("LANG", "")
        if not shares_variables:
            language = read_language(os.environ)
            if used := [name for name, value in named if value and name not in ("LANG", *REGIONAL_VARIABLES)]:
                raise InputError(
                    "--volunteers",
                    f"the command uses your variable {used[0]}, and volunteers get nothing unasked: "
                    f"add --env {','.join(used)}, or --env {used[0]}= to make it empty",
                )
            if withheld := self.list_withheld():
                log.warning(
                    "with --volunteers, variables are not sent: name %s in --env", ", ".join(withheld)
                )
            named = []
            of_machine = []
        settings = settings._replace(
            shell=self.shell,
            umask=self._umask,
            language=language if "LANG" not in self._forced else "",
            named_variables=tuple(named),
            machine_variables=tuple(of_machine),
            forced_variables=tuple(self._forced.items()),
        )
        code = self._variants[self._width].code
        program = self._find_needed_program() if is_remote or code.words else ""
        if is_remote and os.path.isabs(program) and os.path.exists(program):
            program = ""  # it is among the requirements of each item
        path = ""
        if shares_variables and self.may_use_directory:
            path = resolve_search_path(self.environment, self.directory)
        return ShellCommand(self.command.text, code, program, settings, path)

    def list_withheld(self) -> list[str]:
        """Return the variables that commands use here, and that a run with volunteers does not send."""
        named = [name for name, value in self._divide_variables()[0] if value is not None and name != "LANG"]
        return list(dict.fromkeys(named + list_withheld(self.environment, self._forced)))

    def _find_needed_program(self) -> str:
        """Return the program without which a peer passes its items on. In all else the shell decides."""
        program = self.command.program
        is_built_in = self._is_shell_word(program) or program in OPTIONLESS_BUILT_INS
        if is_built_in or self._is_sent(program) or self.command.has_fallback:
            return ""
        return program

    def _divide_variables(self) -> tuple[list[tuple[str, str | None]], list[tuple[str, str]]]:
        """Return the `named_variables` and the `machine_variables` of `CommandSettings`."""
        named = []
        of_machine = []
        for name, value in self._variables.items():
            if name in self._forced or (value is None and name in WORKER_VARIABLES):
                continue
            if not MACHINE_VARIABLE.fullmatch(name):
                named.append((name, value))
            elif value is not None:
                of_machine.append((name, value))
        unnamed = [name for name in IMPLIED_VARIABLES if name not in self._variables | self._forced]
        of_machine += [(name, os.environ[name]) for name in unnamed if name in os.environ]
        return named, of_machine

    def sends_variable(self, name: str) -> bool:
        return name in self._variables or name in self._forced

    def _is_sent(self, program: str) -> bool:
        return self.transfers.place_text(program) != program

    def make_call(self, item: Item, number: int) -> CommandCall:
        template = self.find_template(item)
        values = template.read(item, number)
        if "\0" in "".join(item):
            return CommandCall(values, "the item has a zero byte: use -0 for input from find -print0")
        if len(item) < self._needed_width and not self.line.is_grouped:
            return CommandCall(
                values, f"the command needs {self._needed_width} columns, but the item has {len(item)}"
            )
        problem = template.find_problem(values)
        if not self.transfers.is_used:
            return CommandCall(values, problem)
        try:
            files, patterns = self.transfers.list_files(item, number)
            names = [*patterns, *(file.name for file in (*files, *self.transfers.common))]
            if moved := list(filter(is_moved, names)):
                values = place_values(template, values, moved)
        except ValueError as error:
            return CommandCall(values, str(error))
        if not (files or patterns):
            return CommandCall(values, problem)
        return CommandCall(values, problem, OutputPatterns(tuple(patterns)), files)

    def list_code(self) -> tuple[CommandIdentity, dict[str, object]]:
        """Return what a checkpoint compares: the function, and the other parts by name."""
        command = self.command
        named = {
            name: value for name, value in self._variables.items() if not MACHINE_VARIABLE.fullmatch(name)
        }
        named = {name: value for name, value in named.items() if value is not None}
        parts: dict[str, object] = {
            "the placeholders": list(map(tuple, command.fields)),
            "--return": self.transfers.returns,
            SHELL_PART: self.shell,
            "--workdir": self.line.workdir.replace(TEMPORARY, ""),
            "the variables": _hide(sorted((named | self._forced).items())),
        }
        if SLOT in self._tag.fields:  # only then do all results have their slot
            parts["{%} in --tagstring"] = True
        parts |= {f"the script {word}": digest for word, digest in self._scripts.items()}
        return CommandIdentity(command.text, command.script, command.words, command.program), parts

    def list_keys(self, item: Item, number: int, call: CommandCall, reuses: bool) -> list[tuple[Any, ...]]:
        """Return the key under which a checkpoint stores an item's result, and others under which it may have one.

        The first is the item rather than the values of the placeholders, so that a corrected command finds it too.
        """
        texts = self.line.text, *self.transfers.returns
        is_numbered = any("{#}" in text for text in texts)
        numbers = [number, None] if is_numbered else [None, number]
        if call.extras.stdin is not None:
            digest = hashlib.sha256(call.extras.stdin).digest()
            return [("block", digest, known, *call.files) for known in numbers[: 1 + reuses]]
        keys: list[tuple[Any, ...]] = [("item", item, known, *call.files) for known in numbers[: 1 + reuses]]
        keys.append(encode_old_key(call))
        return keys


def _hide(value: object) -> bytes:
    """A variable may be a secret, and a checkpoint would store a short value as it is."""
    return hashlib.sha256(ascii(value).encode()).digest()


def _open_project(project: Project, transfers: Transfers) -> ProjectFiles:
    from zlb.workspace.project.project_files import ProjectFiles

    return ProjectFiles(project, transfers.common, is_for_commands=True)


def _choose_directory(workdir: str, has_transfers: bool) -> str:
    if workdir in ("", TEMPORARY):
        return os.getcwd()
    if has_transfers:
        raise ValueError(
            "--workdir DIR uses files where they are, so it cannot be combined with --send or --return"
        )
    if not os.path.isdir(workdir):
        raise ValueError(f"--workdir needs a directory that exists here, not {workdir!r}")
    return os.path.realpath(workdir)


def _read_forced_variables(entries: Sequence[str]) -> dict[str, str]:
    variables = {}
    for entry in entries:
        name, has_value, value = entry.partition("=")
        if has_value and re.fullmatch(r"[A-Za-z_]\w*", name):
            variables[name] = value
            continue
        for name in entry.split(","):
            if name == "_":
                raise ValueError("--env _ is not supported: name each variable")
            found = [known for known in (name, name_function(name)) if known in os.environ]
            if not found:
                raise ValueError(f"--env needs an exported variable or NAME=VALUE, and {name!r} is neither")
            variables |= {known: os.environ[known] for known in found}
    return variables


def _check_shell(shell: str) -> None:
    """Items are passed as in a POSIX shell, so try that. A shell that only the peers have cannot be tried."""
    if shutil.which(shell) is None:
        return
    template = CommandTemplate("printf %s", PlaceholderSyntax(), 1)
    command = [shell, "-c", template.script, shell, "a b"]
    if subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout != b"a b":
        raise ValueError(
            f"--shell needs a POSIX shell such as sh, ksh or zsh: run {shell} in the command instead"
        )
