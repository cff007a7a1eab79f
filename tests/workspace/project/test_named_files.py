"""A command gets the files that it names, even if they are ignored or new. Secrets are not sent unasked."""

from pathlib import Path

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.project_trees import write_files
from zlb.commands.submitter.named_files import NamedFiles
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.workspace.inputs.input_files import CommonFiles


def complete(line, item, is_streamed=False, late=(), items_are_commands=False):
    plan = CommandPlan(CommandLine(line, project=zlb.Project(), items_are_commands=items_are_commands))
    plan.project.scan_now()
    write_files(dict.fromkeys(late, "late"))
    return NamedFiles(plan, False, is_streamed).complete((item,), 1, plan.make_call((item,), 1))


@pytest.mark.parametrize(
    ("line", "item", "sent"),
    [
        ("cat data/{}", "a", ["data/a"]),
        ("cat {} x.key", "settings", ["x.key"]),
        ("ls {}", "data", ["data"]),
        ("cat data/* {}", "settings", ["data/a", "data/b"]),
        ("tar c * {}", "settings", []),
        ("tool --out data {}", "settings", []),
        ("echo {} > data/a", "settings", []),
        ("echo {}", "data/*", []),
        ("ls {}", ".git", []),
        ("{} x.key", "wc data/a", ["x.key", "data/a"]),
    ],
)
def test_ignored_files_are_sent_if_the_line_names_them(line, item, sent):
    write_files({".zlbignore": "data/\n*.key", "x.key": "", ".git/HEAD": ""})
    assert [file.name for file in complete(line, item).files] == sent


def test_an_item_that_is_a_command_line_gets_them_too():
    write_files({".zlbignore": "data/"})
    call = complete("eval {}", "wc data/a > data/b", items_are_commands=True)
    assert [file.name for file in call.files] == ["data/a"]


def test_an_ignored_hidden_file_fails_its_item():
    write_files({".zlbignore": ".env", ".env": "TOKEN=1"})
    call = complete(". .env; echo {}", "a")
    assert call.problem.endswith("add --send .env") and not call.files


@pytest.mark.parametrize(("item", "is_sent"), [("new", True), ("data/a", True), ("data/b", False)])
def test_a_streamed_item_gets_a_file_that_is_newer_than_the_snapshot(item, is_sent):
    assert bool(complete("cat {}", item, is_streamed=True, late=["new", "data/a"]).files) == is_sent


@pytest.mark.slow
def test_an_old_output_that_is_sent_does_not_make_a_checkpoint_repeat_its_item():
    write_files({".zlbignore": "out/", "out/other": ""})
    for _ in range(2):
        end = zlb_run(
            "--project", "--checkpoint", "c.db", "sort -o out/{} data/{}; echo {} >> ran", ":::", "a"
        )
        assert end.code == 0, end.err
    assert Path("ran").read_text() == "a\n"


SECRETS = {".zlbignore": "*.key\n!open.key", "data/.zlbignore": "b", "data/x.key": "", "data/open.key": ""}
SECRETS |= {"data/.git/HEAD": "", "data/env/pyvenv.cfg": ""}
PUBLIC = ["data/.zlbignore", "data/a", "data/open.key"]


@pytest.mark.parametrize(("name", "is_refused"), [("data/a", False), ("data/x.key", True)])
def test_a_command_for_volunteers_fails_if_it_names_a_withheld_file(name, is_refused):
    write_files(SECRETS)
    plan = CommandPlan(CommandLine("cat {}", sends=["data"]))
    call = NamedFiles(plan, True, False).complete((name,), 1, plan.make_call((name,), 1))
    assert bool(call.problem) == is_refused and not call.files


def complete_sent(line, sends, has_volunteers=False):
    plan = CommandPlan(CommandLine(line, sends=sends))
    return NamedFiles(plan, has_volunteers, False).complete(("data",), 1, plan.make_call(("data",), 1))


@pytest.mark.parametrize(
    ("line", "sends", "added"),
    [
        ("cat data/* {}", ["settings"], ["data/a", "data/b"]),
        ("cat {}/*", ["settings"], ["data/a", "data/b"]),
        ("cat data/* {}", ["data/a"], ["data/b"]),
        ("cat data/* {}", ["data"], []),
        ("cat set* {}", ["data/a"], ["settings"]),
        ("sh -c 'cat set*' {}", ["data/a"], ["settings"]),
        ("cat [{}s]ettings", ["data/a"], ["settings"]),
        ("grep '[a-z]*' {}", ["data/a"], []),
        ("cat 'data/*' {}", ["settings"], ["data/a", "data/b"]),
        ("sed 's/.*/x/' {}", ["settings"], []),
    ],
)
def test_a_wildcard_adds_its_unsent_files(line, sends, added):
    assert [file.name for file in complete_sent(line, sends).files] == added


@pytest.mark.parametrize(("wildcard", "is_refused"), [("data/a*", False), ("data/*.key", True)])
def test_a_command_for_volunteers_fails_if_its_wildcard_matches_a_withheld_file(wildcard, is_refused):
    write_files(SECRETS)
    assert bool(complete_sent(f"cat {wildcard}; echo {{}}", ["data"], True).problem) == is_refused


@pytest.mark.slow
@pytest.mark.parametrize("word", ["refs/a.ref", "refs/*.ref", "refs/{/}.ref", "refs/{/}.*"])
def test_a_checkpoint_watches_the_files_that_are_sent_because_the_line_names_them(word):
    def run(*options):
        line = f"cat {{}} {word} | tee {{}}.out"
        sends = "--send", "{}", "--return", "{}.out"
        return zlb_run("--checkpoint", "c.db", *sends, *options, line, ":::", "data/a")

    write_files({"data/a": "1", "refs/a.ref": "2"})
    assert run().out == "12"
    assert "came from c.db" in run().err
    write_files({"data/a": "3"})
    assert run().out == "32"
    write_files({"refs/a.ref": "4"})
    refused = run()
    assert refused.code and "refs/a.ref" in refused.err
    assert run("--if-changed", "restart").out == "34"


def test_common_files_for_volunteers_leave_out_what_a_project_would():
    write_files(SECRETS)
    for has_volunteers, count in ((True, len(PUBLIC)), (False, len(PUBLIC) + 4)):
        files = CommonFiles(["data"], has_volunteers)
        files.pack()
        assert len(list(files.list_sent())) == count


def test_an_ignore_file_deep_in_a_sent_directory_counts_too():
    write_files({"sent/deep/.zlbignore": "*.key", "sent/deep/er/x.key": "", "sent/y.key": ""})
    files = CommonFiles(["sent"], True)
    files.pack()
    assert len(list(files.list_sent())) == len(["sent/deep/.zlbignore", "sent/y.key"])


@pytest.mark.slow
@pytest.mark.parametrize("is_detached", [False, True])
def test_a_directory_among_the_arguments_does_too(is_detached):
    write_files(SECRETS)

    def list_files(folder):
        return sorted(path.as_posix() for path in folder.rglob("*") if path.is_file())

    with zlb.Grid(1, volunteers=True) as grid:
        results = grid.map(list_files, [zlb.File("data")], detach=is_detached)
        assert list(results.result() if is_detached else results) == [PUBLIC]


def test_a_checkpoint_does_not_watch_what_is_sent_or_returned_anyway():
    line = CommandLine("cat settings ref data/{} {}.out {}.in", sends=["settings", "data"], returns=["*.out"])
    plan = CommandPlan(line)
    named = NamedFiles(plan, False, False)
    assert "ref" in named.list_common() and "settings" not in named.list_common()
    assert named.list_own(("a",), 1, plan.make_call(("a",), 1)) == ["a.in"]


def test_an_item_is_no_wildcard():
    plan = CommandPlan(CommandLine("echo {}", sends=["settings"]))
    item = ("data/*",)
    assert not NamedFiles(plan, False, False).complete(item, 1, plan.make_call(item, 1)).files
