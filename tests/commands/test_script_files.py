"""Checkpoints warn after an edit to what a command's script loads."""

import os
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from zlb.commands.submitter.plan import CommandLine, CommandPlan

RUN = "--local", "--checkpoint", "c.db", "bash main.sh", ":::", "a"


@pytest.fixture(autouse=True)
def system_path(monkeypatch):
    """With pyenv, `python` is itself a script that names further ones."""
    monkeypatch.setenv("PATH", os.defpath)


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
        Path(name).chmod(0o755)


@pytest.mark.parametrize(
    ("command", "script", "loaded"),
    [
        ("python s.py", "import first\nplot()", {"first.py": "import second", "second.py": "import first"}),
        ("python s.py", "from lib import (\n    part,\n)", {"lib/__init__.py": "", "lib/part.py": ""}),
        ("python s.py", "import lib.deep.part", {"lib/deep/part.py": "from .. import top", "lib/top.py": ""}),
        ("python bin/s.py", "import beside, größe", {"bin/beside.py": "", "größe.py": ""}),
        ("python s.py", "import on_path", {"path/on_path.py": ""}),
        ("python s.py", "open('conf/a.yaml'), open('data.csv')", {"conf/a.yaml": "plot.py"}),
        ("bash bin/s.sh", '. "$HERE/../lib/a.sh"', {"lib/a.sh": "awk -f b.awk", "lib/b.awk": ""}),
        ("bash s.sh", "python -m tool.train", {"tool/train.py": ""}),
        ("bash ../far/s.sh", ". PARENT/far/a.sh", {"../far/a.sh": ""}),
        ("Rscript s.R", 'source("./tools.R")', {"tools.R": ""}),
        ("python -m tool", "", {"tool/__main__.py": ""}),
        ("python -c 'import tool'", "", {"tool.py": ""}),
        ("exported", "", {"inner.sh": ""}),
        ("cd sub && python run.py > plot.py", "", {"sub/run.py": "import near", "sub/near.py": ""}),
        ("PYTHONPATH=code python -m pkg.cli", "", {"code/pkg/cli.py": ""}),
        ("python s.py", "import editable\n# see plot.py", {"src/editable.py": ""}),
        ("python s.py", "sys.path.append('up'); import part", {"up/part.py": ""}),
        ("python s.py", "HERE / 'conf' / 'a.toml'", {"conf/a.toml": ""}),
        ("bash s.sh", 'source "$(dirname "$0")"/config 2>/dev/null; cat data.csv', {"config": ""}),
        ("bash bin/s.sh", "helper", {"bin/helper": "#!/bin/sh"}),
        ("bash s.sh", "/usr/bin/ldd", {}),
        ("echo plot", "", {}),
        (
            "nice make -C sub",
            "",
            {"sub/Makefile": "include rules.mk", "sub/rules.mk": "\tsh a.sh", "a.sh": ""},
        ),
        ("python s.py", "run(['snakemake'])", {"workflow/Snakefile": ""}),
        (
            "node s.js",
            "require('./lib/a.util')",
            {"lib/a.util.js": "require('./b')", "lib/b/index.js": ""},
        ),
        ("perl s.pl", "use lib 'lib';\nuse Lab::Tools;", {"lib/Lab/Tools.pm": ""}),
        ("lua s.lua", 'require "lib.my-tools"', {"lib/my-tools.lua": ""}),
        ("ruby s.rb", "require_relative 'tools'", {"tools.rb": ""}),
    ],
)
def test_the_files_that_a_script_names_are_found(command, script, loaded, directory, monkeypatch):
    monkeypatch.setenv("BASH_FUNC_exported%%", "() { bash inner.sh; }")
    write(loaded | {"plot.py": "", "data.csv": "", "lib/unused.py": ""})
    if script:
        write({command.split()[1]: script.replace("PARENT", str(directory.parent))})
    found = CommandPlan(CommandLine(command, env=["PYTHONPATH=path"])).script_files
    assert sorted(map(os.path.relpath, found.sources + found.settings)) == sorted(loaded)


def test_the_prose_and_imports_of_python_name_no_files_of_other_languages():
    write({"s.py": '"""Use this to make plots."""\nimport plots', "Makefile": "", "plots.js": ""})
    assert CommandPlan(CommandLine("python s.py")).script_files == ([], [], [])


def test_a_video_is_not_taken_for_typescript():
    write({"s.sh": "tsx cut.ts film.ts", "cut.ts": "cut()", "film.ts": "G@\0\x10" * 2**20})
    assert CommandPlan(CommandLine("bash s.sh")).script_files.sources == [os.path.abspath("cut.ts")]


def test_files_that_every_item_gets_are_not_watched_twice():
    write({"s.py": "import lib.a, lib2.b", "lib/a.py": "", "lib2/b.py": ""})
    found = CommandPlan(CommandLine("python s.py", sends=["s.py", "lib"])).script_files
    assert found.sources == [os.path.abspath("lib2/b.py")]


def test_the_search_does_not_leave_the_working_directory(directory):
    write({"s.sh": f". ../a.sh; . {directory}2/b.sh; . link/a.sh", "../a.sh": "", f"{directory}2/b.sh": ""})
    os.symlink("..", "link")
    assert CommandPlan(CommandLine("bash s.sh")).script_files == ([], [], [])


def test_installed_packages_and_circular_links_are_not_searched():
    write({"s.py": "import loop, library", "site-packages/library.py": ""})
    os.symlink(".", "loop")
    assert CommandPlan(CommandLine("python s.py", env=["PYTHONPATH=site-packages"])).script_files == (
        [],
        [],
        [],
    )


@pytest.mark.parametrize("name", ["lib.sh", "lab.env"])
@pytest.mark.slow
def test_an_edit_is_named_until_it_is_accepted_also_in_a_moved_project(name, directory, monkeypatch):
    write({"main.sh": f". ./{name}; echo $RATE", name: "RATE=1"})
    zlb_run(*RUN)
    monkeypatch.chdir(directory.rename(directory.with_name("moved")))
    assert name not in zlb_run(*RUN).err
    write({name: "RATE=2"})
    ended = zlb_run(*RUN)
    assert f"the file {name}" in ended.err
    assert (ended.code, ended.out) == (2, "")
    zlb_run("--if-changed", "reuse", *RUN)
    assert name not in zlb_run(*RUN).err


@pytest.mark.slow
def test_a_change_during_the_run_counts_for_code_but_not_for_what_commands_may_write():
    write({"main.sh": "echo 1 | tee -a lib.sh cache.json", "lib.sh": "", "cache.json": ""})
    words = "--local", "--checkpoint", "c.db", "bash main.sh --with=lib.sh", ":::", "a"
    zlb_run(*words)
    said = zlb_run(*words).err
    assert "lib.sh" in said and "cache.json" not in said


@pytest.mark.parametrize("options", [(), ("--project",)])
@pytest.mark.slow
def test_an_edit_to_a_table_that_a_script_names_is_refused(options):
    write(
        {
            "main.sh": 'grep "^$1" ref/weights.tsv | tee -a out.txt',
            "ref/weights.tsv": "a 1\n",
            "out.txt": "0\n",
        }
    )
    assert zlb_run(*options, *RUN).out == "a 1\n"
    write({"ref/other.tsv": ""})
    assert zlb_run(*options, *RUN).out == "a 1\n"
    write({"ref/weights.tsv": "a 100\n"})
    ended = zlb_run(*options, *RUN)
    assert (ended.code, ended.out) == (2, "") and "the file ref/weights.tsv" in ended.err
    assert zlb_run("--if-changed", "restart", *options, *RUN).out == "a 100\n"


def test_only_a_source_makes_a_table_count_as_data():
    write({"s.sh": "join - table.csv", "table.csv": "", "argument.csv": ""})
    found = CommandPlan(CommandLine("bash s.sh argument.csv")).script_files
    assert found.data == [os.path.abspath("table.csv")]


@pytest.mark.parametrize(
    ("words", "edited"),
    [
        ((":::", "bash main.sh a"), "main.sh"),
        ((":::", "./main.sh a"), "lib.sh"),
        ((":::", "cat lib.txt; echo"), "lib.txt"),
        ((":::", "make -s"), "lib.txt"),
        (("{} a", ":::", "bash main.sh"), "lib.sh"),
        (("bash {}", ":::", "main.sh"), "lib.sh"),
    ],
)
@pytest.mark.slow
@pytest.mark.sampled(3)
def test_an_edit_to_what_an_item_runs_is_refused(words, edited):
    def run(*options):
        return zlb_run("--local", "--checkpoint", "c.db", *options, *words)

    write({"main.sh": "#!/bin/sh\n. ./lib.sh\n", "lib.sh": "echo 1\n", "lib.txt": "1\n"})
    write({"Makefile": "all:\n\tcat lib.txt\n"})
    assert run().out.split() == ["1"]
    write({"notes.md": ""})
    assert "came from c.db" in run().err
    write({edited: "22" if edited == "lib.txt" else "echo 22"})
    assert f"the file {edited}" in run().err
    assert run("--if-changed", "restart").out.split() == ["22"]


@pytest.mark.slow
def test_whole_commands_resume_after_their_own_writes():
    write({"add.sh": "echo $1 >> all.log", "all.log": "", "a.out": ""})
    words = "--local", "--checkpoint", "c.db", ":::", "sh add.sh a; cp add.sh a.out", "sh add.sh b"
    zlb_run(*words)
    assert "2 items came from c.db" in zlb_run(*words).err
