"""Generated lines of `zlb run`, and the same work for a shell."""

import os
import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from tests.modes.choices import choice, flag
from tests.modes.outcomes import JOB_LOG
from tests.modes.surroundings import SHOUT_CALLS, SHOUT_SCRIPT
from tests.modes.work import ANY_MACHINE, TIMEOUT_S, Body, Work

BODIES = {
    "print": Body("cat {}"),
    "words": Body("echo {} {/.} {#}", reads_item=False),
    "fallback": Body("no-such-program {/} 2>/dev/null || echo none for {/}", reads_item=False),
    "computed name": Body("echo {#}; cat $(printf 'r%s' ef) 2>/dev/null | wc -l", reads_item=False),
    "scratch": Body("sort {} > sorted; uniq sorted | wc -l", writes="undeclared"),
    "sort": Body("sort {} > {}.out", ("{}.out",), "own"),
    "grow": Body("echo head > {}.out; visit {#}; cat {} >> {}.out", ("{}.out",), "own"),
    "absolute output": Body("echo {#} > DISK/elsewhere/{#}.out", writes="elsewhere", reads_item=False),
    "tee": Body("cat {} | tee {.}.out", ("{.}.out",), "own"),
    "mode": Body("cp {} {}.out; chmod +x {}.out", ("{}.out",), "own"),
    "join": Body("mkdir -p out; cat ref {} > out/{#}", ("out/{#}",), "own"),
    "wildcard": Body("cat refs/* *.ref {} | wc -l"),
    "directory": Body("mkdir -p r{#}; cp {} r{#}/copy", ("r{#}",), "own"),
    "split": Body("split -l1 {} {.}_", ("{.}_*",), "own"),
    "edit": Body("sed -i s/$/0/ {}", ("{}",), "input"),
    "append": Body("echo more >> {}", ("{}",), "input"),
    "log": Body("cat {} >> all.log", ("all.log",), "log"),
    "git": Body("git rev-parse --is-inside-work-tree 2>/dev/null; cat {}"),  # each store lies in a repository
    "overwrite": Body("cat {} > last", ("last",), "common"),
}
PIPES = {"pipe of records": ["--pipe", "-N3"], "pipe of blocks": ["--pipe", "--block", "18"]}
"""The options of the bodies that read stdin. Each item gets three lines of six bytes."""
PIPE_BODIES = dict.fromkeys(PIPES, Body("tac", reads_item=False))
BODIES |= PIPE_BODIES
SEPARATORS = {"table": ["--colsep", r"\t"], "table of tabs": [], "table with --col-sep": ["--col-sep", r"\t"]}
SLOTS_MAX = {"-j1": "1", "-P1": "1", "-j2": "2", "-j4": "4"}
TAG_STRING = "{#}:{/}"
SETTINGS = {
    "": "",
    "named": "echo $STAGE",
    "option": "stage",
    "unnamed": "stage",
    "path": "flavour",
}
"""How a command depends on the terminal. `stage` prints a variable, and `flavour` tells which `PATH` has found it."""
SCRIPTS = {
    "python3 -SB main.py": {"main.py": "from lib import helper", "lib/helper.py": "print(EDITION)"},
    "python3 -SB -m helper": {"helper.py": "print(EDITION)"},
    "(cd sub && bash helper.sh)": {"sub/helper.sh": "echo EDITION"},
    "bash main.sh": {"main.sh": '. "$(dirname "$0")/helper.sh"', "helper.sh": "echo EDITION"},
    "bash computed.sh": {"computed.sh": '. "./$(echo help)er.sh"', "helper.sh": "echo EDITION"},
    "make -s": {"Makefile": "include helper.mk", "helper.mk": "all:\n\techo EDITION"},
    "perl -I. main.pl": {"main.pl": "use helper;", "helper.pm": 'print "EDITION\\n";'},
}
"""Commands whose code is in a file whose path they do not name. An edit changes `EDITION`."""
HARMLESS = (
    "--bar",
    "--progress",
    "--eta",
    "--will-cite",
    "--no-notice",
    "--gnu",
    "--line-buffer",
    "--timeout=1h",
)


@dataclass(frozen=True)
class Commands(Work):
    """A `zlb run`."""

    own_cat: bool = flag(0.3)
    """Whether a relative entry of `PATH` leads to another `cat`."""
    body_name: str = choice("print", *BODIES, "edit", "log", "sort", "grow", "print", rate=1)
    files: str = choice("", "sent", "sent", "sent", "sent", "workdir", rate=0.75)
    """`sent` uses `--send` and `--return`. Without a value, zlb chooses the directory."""
    setting: str = choice("", *list(SETTINGS)[1:], rate=0.35)
    source: str = choice(":::", "stdin", "::::", *SEPARATORS, "-d", "--xapply", rate=0.35)
    tag: bool = flag(0.15)
    has_tag_string: bool = flag(0.5)
    uses_slot: bool = flag(0.2)
    """Whether each item checks that its `{%}` is in range, and that no running item has the same."""
    retries: bool = flag(0.15)
    halt: str = choice("", "soon,fail=1", "now,fail=1", "soon,success=1", "soon,success=2", rate=0.3)
    slots: str = choice("-j1", "-j2", "-j4", "-j4", "-j0", "-j0", "-P1", "-j+0", "-j90%", rate=0.8)
    harmless: str = choice("", *HARMLESS, rate=0.06)
    mistake: str = choice("", "label", "input", rate=0.02)
    """What `--detach` must report before its user leaves."""
    job_log: bool = flag(0.2)
    style: str = choice("", "no command", "-a", "-n1", "-l1", "--verbose", "-I", rate=0.25)
    """Another way to type the same work."""
    script: str = choice("", *SCRIPTS, rate=0.6)
    lacking: str = choice("", "no peer", "one peer", "all peers", rate=0.1)
    """Who lacks the program `shout`, if the command calls it."""
    shout_call: str = choice(*SHOUT_CALLS, rate=0.85)

    @property
    def has_editable_code(self) -> bool:
        return bool(self.script)

    @property
    def body(self) -> Body:
        return BODIES[self.body_name]

    @property
    def declares_files(self) -> bool:
        return self.files == "sent"

    @property
    def needs_directory(self) -> bool:
        """Whether it names a path that it does not send, or asks for the submitter's directory."""
        names_path = self.body.reads_item or self.folder not in ("here", "below")
        names_path = names_path or self.style == "no command"
        return self.files == "workdir" or (names_path and not self.declares_files)

    @property
    def reads_own_environment(self) -> bool:
        """Whether its output depends on the environment of the machine that runs it."""
        return self.setting in ("unnamed", "path") and not self.needs_directory

    def is_valid(self) -> bool:
        if self.halt and self.slots not in ("-j1", "-P1"):
            return False
        if self.body_name == "grow" and (not self.visits or self.failure in ("busy", "timeout")):
            return False
        if self.failure == "timeout" and self.harmless.startswith("--timeout"):
            return False
        if not self.body.reads_item and (self.sends_items or self.failure == "bad input"):
            return False
        is_in_order = self.slots in ("-j1", "-P1") and not (self.checkpoint or self.failure)
        if self.harmless == "--line-buffer" and not is_in_order:
            return False
        is_plain_cat = self.body_name == "print" and not (self.visits or self.setting or self.failure)
        if self.own_cat and not (is_plain_cat and self.needs_directory):
            return False
        has_directory = self.files == "workdir" or self.has_project
        if self.script and (not has_directory or self.style == "no command" or self.own_cat):
            return False
        if self.script == "bash computed.sh" and not self.has_project:
            return False  # zlb does not know of that file
        if self.shout_call.endswith("script") and not has_directory:
            return False
        if self.shout_call != "pipeline" and not self.lacking:
            return False
        if self.mistake == "input" and not self.declares_files:
            return False
        return self._can_be_typed() and super().is_valid()

    def _can_be_typed(self) -> bool:
        if self.tag and self.source in (*SEPARATORS, "--xapply"):
            return False
        if self.has_tag_string and not self.tag:
            return False
        if self.style == "no command" and (self.declares_files or self.tag or self.uses_slot):
            return False
        if self.body_name in PIPES:
            has_no_items = (self.source, self.names, self.folder) == (":::", "plain", "here")
            return has_no_items and not (self.style or self.tag or self.mistake)
        return self.style not in ("no command", "-a", "-n1", "-l1") or self.source in (":::", "stdin")

    def suits_release_0_7(self) -> bool:
        return self.body_name != "wildcard" and super().suits_release_0_7()

    def suits_release_0_6(self) -> bool:
        has_new_source = self.source in ("-d", "--xapply", "table with --col-sep") or self.body_name in PIPES
        return not (has_new_source or self.has_tag_string or self.uses_slot or self.style == "-l1")

    def suits_release_0_4(self) -> bool:
        has_new_option = (
            self.harmless or self.slots not in ("-j1", "-j2", "-j4") or self.source == "table of tabs"
        )
        has_new_option = has_new_option or self.job_log or self.style or self.own_cat or self.script
        return not (has_new_option or self.mistake or self.body_name in ("scratch", "fallback"))

    def list_files(self, disk: Path) -> dict[str, str]:
        files = {}
        if self.body.reads_item:
            files |= self.list_inputs(disk)
        if self.body_name in ("join", "computed name"):
            files["ref"] = "ref\n"
        if self.body_name == "wildcard":  # nothing sends these
            files |= {"refs/a": "a\n", "refs/b": "b\n", "c.ref": "c\n"}
        if self.body.writes in ("log", "common"):
            files[self.body.outputs[0]] = "old\n"
        return files

    def list_programs(self, disk: Path) -> dict[str, str]:
        """Return the files that describe the work, and change with it."""
        scripts = {name: self.fill_edition(text) for name, text in SCRIPTS.get(self.script, {}).items()}
        if self.shout_call.endswith("script"):
            scripts |= SHOUT_SCRIPT
        return scripts | self._make_item_list(disk)

    def _make_item_list(self, disk: Path) -> dict[str, str]:
        items = self.list_items(disk)
        if self.source == "::::" or self.style == "-a":
            return {"list": "".join(f"{item}\n" for item in items)}
        if self.source.startswith("table"):
            quoted = [item.replace('"', '""') for item in items]
            return {"list": "path\tsize\n" + "".join(f'"{item}"\t1\n' for item in quoted)}
        return {}

    def _list_typed_items(self, disk: Path) -> list[str]:
        if self.style == "no command":
            return [self.make_shell_line(disk, index) for index in range(self.count)]
        return self.list_items(disk)

    def list_due_messages(self, disk: Path) -> tuple[str, ...]:
        patterns = []
        if self.halt:
            patterns.append("--halt")
        if self.slots == "-j90%":
            patterns.append("-j counts this machine's cores")
        if self.source == "--xapply" and self.count > 2:
            patterns.append("the shorter ones are repeated")
        if self.style == "--verbose":
            patterns.append(r"(^|\t)" + re.escape(self.make_template(disk).partition("{")[0]))
        return tuple(patterns)

    def list_needed_programs(self) -> list[str]:
        return ["bash", *re.findall(r"^\w+", self.script)]

    def make_key(self, index: int) -> str:
        return str(index + 1)

    def make_tag(self, disk: Path, index: int) -> str:
        return _fill(TAG_STRING if self.has_tag_string else "{}", self.list_items(disk)[index], index, str)

    def find_output(self, disk: Path, index: int) -> str:
        """Return one of the files that an item writes."""
        pattern = self.body.outputs[0].replace("_*", "_aa").replace("r{#}", "r{#}/copy")
        return _fill(pattern, self.list_items(disk)[index], index, str)

    def make_template(self, disk: Path) -> str:
        steps = [SETTINGS[self.setting], self.script, self.make_outside_step()]
        if self.package:
            steps.append(f"python -c 'import {self.package}; print({self.package}.VERSION)'")
        if self.lacking:
            steps.append(SHOUT_CALLS[self.shout_call])
        if self.uses_slot:
            steps.append("occupy {%} " + SLOTS_MAX.get(self.slots, "999"))
        steps.append(self.body.text)
        steps.append(self.make_entry_step("{#}"))
        if self.edition == "rewritten":
            steps.append("echo rewritten")
        if self.remarks:
            steps.append("echo remark on {#} >&2")
        if self.visits and self.body_name != "grow":
            steps.insert(0, "visit {#} || exit")
        if self.edition == "draft":
            steps.append("echo draft >> " + self.body.outputs[0])
        if self.failure == "bad input":
            steps.append("! grep -q bad {}")
        return "; ".join(step for step in steps if step).replace("DISK", str(disk))

    def make_shell_line(self, disk: Path, index: int) -> str:
        line = _fill(self.make_template(disk), self.list_items(disk)[index], index, shlex.quote)
        if self.body_name in PIPES:
            return f"printf {shlex.quote(_make_records(index))} | ({line})"
        return line

    def make_words(self, disk: Path, *more: str) -> tuple[list[str], str]:
        """Return the command line with further options, and its stdin."""
        words = [self.slots, *more, *(option.replace("DISK", str(disk)) for option in self._list_options())]
        if self.keeper and "--detach" in more:
            words += ["--keeper", self.keeper]
        if self.standby and "--detach" in more:
            words.append("--standby")
        if self.harmless != "--line-buffer":  # which is refused together with it
            words.insert(0, "-k")
        if self.style != "no command":
            words.append(self.make_template(disk))
        items = self._list_typed_items(disk)
        if self.mistake == "input":
            items[-1] = "mistyped.txt"
        stdin = ""
        if self.body_name in PIPES:
            words = [*PIPES[self.body_name], *words]
            stdin = "".join(map(_make_records, range(self.count)))
        elif self.style == "-a" and not self.mistake:
            words = ["-a", "list", *words]
        elif self.source == ":::" or self.mistake:
            words += [":::", *items]
        elif self.source == "stdin":
            stdin = "".join(f"{item}\n" for item in items)
        elif self.source == "::::":
            words += ["::::", "list"]
        elif self.source == "-d":
            words = ["-d", ",", *words]
            stdin = ",".join(items)
        elif self.source == "--xapply":  # the shorter list wraps around
            words = ["--xapply", *_use_first_column(words), ":::", *items, ":::", *"xy"[: self.count]]
        else:
            words = ["--header", ":", *SEPARATORS[self.source], *_use_first_column(words), "::::", "list"]
        if self.style == "-I":
            words = ["-I", "@@", *(word if word in items else word.replace("{}", "@@") for word in words)]
        return ["zlb", "run", *words], stdin

    def _list_options(self) -> list[str]:
        options = []
        if self.sends_items:
            options += ["--send", "{}"]
            if self.body_name == "join":
                options += ["--send", "ref"]
            for pattern in self.output_patterns:
                options += ["--return", pattern]
        for is_wanted, words in (
            (self.files == "workdir", ["--workdir", "."]),
            (self.checkpoint, ["--checkpoint", "c.db"]),
            (self.setting == "option", ["--env", "STAGE"]),
            (self.failure == "timeout", ["--timeout", str(TIMEOUT_S)]),
            (self.if_changed, ["--if-changed", self.if_changed]),
            (self.tag, ["--tagstring", TAG_STRING] if self.has_tag_string else ["--tag"]),
            (self.retries, ["--retries", "2"]),
            (self.halt, ["--halt", self.halt]),
            (self.style in ("-n1", "-l1", "--verbose"), [self.style]),
            (self.job_log and self.edition != "draft", ["--joblog", JOB_LOG]),
            (self.harmless, [self.harmless]),
            (self.has_labels, ["--label", ANY_MACHINE]),
            (self.engine, ["--engine", self.engine]),
            (self.mistake == "label", ["--label", "mistyped"]),
        ):
            if is_wanted:
                options += words
        return options


def _make_records(index: int) -> str:
    return "".join(f"{index:04}{letter}\n" for letter in "abc")


def _use_first_column(words: list[str]) -> list[str]:
    return [re.sub(r"\{([./]*)\}", r"{1\1}", word) for word in words]


def _fill(template: str, item: str, index: int, quote) -> str:
    """Replace the placeholders of GNU parallel."""
    name = os.path.basename(item)
    values = {
        "{}": item,
        "{.}": os.path.splitext(item)[0],
        "{/}": name,
        "{/.}": os.path.splitext(name)[0],
        "{#}": str(index + 1),
        "{%}": "1",
    }
    return re.sub(r"\{[./#%]*\}", lambda found: quote(values[found[0]]), template)
