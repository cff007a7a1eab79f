"""How lists are read, and what a command line means and refers to."""

import os
import pickle
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from zlb.calls.exchange.command_errors import CommandFailed
from zlb.calls.program.common.snapshots import read_only_types
from zlb.commands.line.references import PathFinder, list_script_variables, list_scripts, mark_values
from zlb.commands.released_forms import encode_row
from zlb.commands.settings import CommandSettings
from zlb.commands.submitter.directory_choice import DirectoryAccess, DirectoryChoice
from zlb.commands.submitter.items import STDIN, ItemFormat, ItemList, read_items
from zlb.commands.submitter.named_files import NamedFiles
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.commands.submitter.running import CommandRun, RunOptions
from zlb.core.text_input import InputError
from zlb.maps.halting import parse_halt

ODD_ITEMS = (
    "a b",
    "it's",
    'q"q',
    "$(touch bad)",
    "`touch bad`",
    "; touch bad",
    "*",
    "{}",
    "é",
    "",
    "a\nb",
    "$HOME",
)
SHEET = ItemFormat(column_separator=",", has_header=True, skips_blanks=True)


@pytest.fixture(autouse=True)
def keep_working_directory_variable(monkeypatch):
    """Commands run in this process here, and set it."""
    monkeypatch.setenv("PWD", os.getcwd())


def run_here(command, *item, **options):
    """Run one command without a grid, and return its output."""
    plan = CommandPlan(CommandLine(command, len(item), **options))
    function = pickle.loads(pickle.dumps(plan.make_function(CommandSettings())))
    return function(encode_row(plan.make_call(item, 1)))[0].decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "printf %s",
        "env printf %s '{}'",
        'env printf %s "{}"',
        "printf %s '{}' | cat",
        'printf %s "{}" | cat',
        'printf %s "$(printf %s {})"',
        'printf %s "$(printf %s "{}")"',
        "printf %.0s \"'\" \\\" '\\'; f() { printf %s {}; }; f other",
        "printf %.0s $'\\''; printf %s $'{}'",
        "# it's a comment\nprintf %s {}",
        "head -c -1 <<END\n{}\nEND",
        "true <<END\nit's\nEND\nprintf %s {}",
        "head -c -1 <<< {}",
    ],
)
def test_an_item_is_text_inside_any_quotes(command):
    for item in [*ODD_ITEMS, "\\", "'$(touch bad)'", '"$(touch bad)"']:
        assert run_here(command, item) == item
    assert not os.listdir()


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", ["printf %s {}", "printf %s '<{}>'", 'printf %s "<{}>"', "printf %s $'<{}>'"]
)
def test_the_command_that_is_shown_does_the_same(command):
    plan = CommandPlan(CommandLine(command))
    for item in ODD_ITEMS:
        assert subprocess.check_output(["bash", "-c", plan.show((item,), 1)], text=True) == run_here(
            command, item
        )


@pytest.mark.parametrize(
    "command",
    [
        "echo $(( {} ))",
        "(( {} ))",
        "echo $(( $(echo {}) ))",
        "echo $(echo $(( ({}) )))",
        "[[ {} -eq 1 ]]",
        "x={}; echo $((x))",
        "let x={}",
        "s=abc; n={}; echo ${s:n}",
        "a=(1); echo ${a[{}]}",
        "declare -i n={}",
        "printf -v {} x",
    ],
)
def test_bash_does_not_run_an_item_as_arithmetic(command):
    with pytest.raises(CommandFailed, match=r"is not an integer|could run"):
        run_here(command, "a[$(touch bad)]")
    assert not os.listdir()


@pytest.mark.parametrize(
    "count", ["$(wc -l < {})", "`wc -l < {}`", "($(cat '{}' | wc -l))", '$(wc -l < "{}")']
)
def test_a_command_inside_arithmetic_may_read_the_item(count):
    with open("a b.fq", "w") as file:
        file.write("\n" * 8)
    assert run_here(f"echo $(( {count} / 4 ))", "a b.fq") == "2\n"


def test_arithmetic_built_in_commands_and_variables_of_the_shell_work():
    assert run_here("echo $(( ({} + 1) * 2 )) {}", "20") == "42 20\n"
    assert run_here("X={}; set -- a b; echo ${X} ${#}", "x") == "x 2\n"
    Path("settings").write_text("echo sourced")
    assert run_here("source", "./settings") == "sourced\n"
    with pytest.raises(CommandFailed, match="exit code 3"):
        run_here("exit", "3")


def test_another_shell_can_be_chosen_if_it_takes_items_like_sh():
    assert run_here("echo $0", "a", shell="sh") == "sh a\n"
    with pytest.raises(ValueError, match="needs a POSIX shell"):
        run_here("echo", "a", shell="false")


@pytest.mark.parametrize(
    ("command", "item", "path"),
    [
        ("wc {}", "in.txt", "in.txt"),
        ("echo {/.}", "out/../in.txt", "out/../in.txt"),
        ("cat {}.txt", "in", "in.txt"),
        ("tool --in=in.txt", "x", "in.txt"),
        ("tool -Iout", "x", "out"),
        ("python -c 'open(\"in.txt\")'", "x", "in.txt"),
        ("tool -o out/deep/{}", "x", "out"),
        ("cat *.txt", "x", "in.txt"),
        ("cat {in,other}.txt", "x", "in.txt"),
        ("cat $DATA", "x", "in.txt"),
        ("f={}; cat ${f%.*}.txt", "x", "in.txt"),
        ("sh -c 'cat *.txt'", "x", "in.txt"),
        ("eval {}", "sort in.txt | wc", "in.txt"),
        ("search", "x", "in.txt"),
        ("for i in 1 2; do echo $i$j {}; done", "not in.txt", None),
        ("echo $PWD", "x", "."),
        ("true; ls -l", "x", "."),
        ("tool > {}.new", "x", "x.new"),
        ("tool | tee -a {}.new", "x", "x.new"),
        ("grep -rn {} | wc", "x", "."),
        ("LC_ALL=C nice ls", "x", "."),
        ("python3 -m train {}", "x", "train.py"),
        ("python3 -m out.train {}", "x", "out"),
        ("python -c 'from train import f'", "x", "train.py"),
        ('awk "BEGIN {getline < \\"in.txt\\"}"', "x", "in.txt"),
        ("cat $(basename {} .gz).txt", "x", "in.txt"),
        ("sort -r {} | grep -e x | tee; echo a=b ls env ls -m train", "x", None),
        ("tool 2>/dev/null >&2 </proc/version", "x", None),
        ("/bin/echo $HOME / '*' $((2 * 3 > 1))", "x", None),
        ("case {} in *) awk '$1 > 2';; esac", "x", None),
        ("cat /tmp/not-here > /tmp/not-here/{}", "x", None),
        ("tool > /etc/{}.new", "x", "/etc"),
        ("tool > /etc/{}.new; wc /etc/{}.new; rm -f /etc/{}.new", "x", None),
        ("rm -f /etc/{}.new; tool > /etc/{}.new", "x", "/etc"),
        ("tool > /etc/{.}; rm /etc/{}", "x.gz", "/etc"),
        ("mkdir -p /etc/{} && tool > /etc/{}/log", "x", "/etc"),
        ("tool > /etc/{}/log", "x", None),
        ("tool 2>>{}.new", "/etc/x", "/etc"),
        ('tool | tee "/etc/{} new"', "x", "/etc"),
        ("tool > /etc/$(basename {}).new", "a/x", "/etc"),
        ('tool > "/etc/$(basename {}).new"', "a/x", "/etc"),
        ("f={}; tool > /etc/${f##*/}.new", "x", "/etc"),
        ("sh -c 'tool > /etc/{}.new'", "x", "/etc"),
        ("cat /etc/passwd", "x", "/etc/passwd"),
        ("tool {} # it's not in.txt", "x", None),
        ("false || ls", "x", "."),
        ("sh <<END\nls {}\nEND", "x", "."),
        ("curl", "https://example.org/tmp/a", None),
    ],
)
def test_the_paths_that_a_command_names_are_found(command, item, path, monkeypatch):
    Path("in.txt").touch()
    Path("train.py").touch()
    Path("out").mkdir()
    monkeypatch.setenv("DATA", "in.txt")
    monkeypatch.setenv("BASH_FUNC_search%%", '() { grep "$1" in.txt; }')
    plan = CommandPlan(CommandLine(command))
    finder = PathFinder(plan.command, os.getcwd(), plan.functions)
    values = plan.command.read((item,), 1)
    found = finder.find((item,), values) + finder.find_output_folders((item,), values)
    assert set(found) == ({path} if path else set())


def test_a_missing_absolute_path_counts_below_the_directory_and_for_its_proof(directory):
    link = directory.with_name("link")
    link.symlink_to(directory)
    command = CommandPlan(CommandLine(f"tool {link}/new {directory.parent}/new")).command
    assert PathFinder(command, str(directory)).find(("x",), ["x"]) == [str(link)]
    finder = PathFinder(command, str(directory), takes_any_ancestor=True)
    assert finder.find(("x",), ["x"]) == [str(link), str(directory.parent)]


def test_scripts_are_told_from_data_and_outputs(monkeypatch):
    Path("bin").mkdir()
    for name in "tool", "bin/mine", "step.py", "plain", "data", "out.sh":
        Path(name).write_text("#!/bin/sh\n")
        Path(name).chmod(0o755 if name in ("tool", "bin/mine") else 0o644)
    monkeypatch.setenv("PATH", f"{os.getcwd()}/bin:{os.environ['PATH']}")
    command = CommandPlan(
        CommandLine("nice ./tool data | mine; uv run step.py; perl plain {} | zcat > out.sh")
    ).command
    assert list(list_scripts(mark_values(command), os.getcwd())) == ["./tool", "mine", "step.py", "plain"]


@pytest.mark.parametrize(
    ("command", "unsent"),
    [
        ("cat {} conf | wc", "conf"),
        ("tool --index={}.idx", "a.idx"),
        ("./conf {}", "conf"),
        ("conf {} ./sent/ref sent /etc/passwd missing", None),
        ("tool -o a.out {} > conf; cat conf", None),
    ],
)
def test_a_file_that_the_command_names_is_sent_too(command, unsent):
    Path("sent").mkdir()
    for name in "a", "a.idx", "a.out", "conf", "sent/ref":
        Path(name).touch()
    plan = CommandPlan(CommandLine(command, sends=["{}", "sent"], returns=["{}.out"]))
    call = NamedFiles(plan, False, False).complete(("a",), 1, plan.make_call(("a",), 1))
    assert [file.name for file in call.files[1:]] == ([unsent] if unsent else [])


def test_a_script_gets_the_exported_variables_that_it_reads_except_the_machines(monkeypatch):
    for name in "A", "B", "C", "WORD", "CUDA_VISIBLE_DEVICES":
        monkeypatch.setenv(name, "1")
    Path("script").write_text("${A:-0} getenv('B') $ENV{C} WORD $NOT_EXPORTED $CUDA_VISIBLE_DEVICES")
    assert list(list_script_variables("script")) == ["A", "B", "C"]


def read_file(content, form):
    Path("items").write_bytes(content)
    names, items = read_items([ItemList(path="items")], form)
    return names, list(items)


@pytest.mark.parametrize(
    "content", [b"a b\nc\n", b"a b\r\nc", b"\xef\xbb\xbfa b\nc\n", "a b\r\nc\r\n".encode("utf-16")]
)
def test_lines_may_come_from_any_editor(content):
    assert read_file(content, ItemFormat()) == ((), [("a b",), ("c",)])


@pytest.mark.parametrize(
    "content",
    [
        b'id,note\n1,"a, ""b"""\n',
        b'\xef\xbb\xbf"id","note"\r\n"1","a, ""b"""\r\n,\r\n',
        b'sep=,\n\n id , note\n1, "a, ""b""",\n',
    ],
)
def test_sheets_may_come_from_any_spreadsheet(content):
    assert read_file(content, SHEET) == (("id", "note"), [("1", 'a, "b"')])


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"id,note\n1,a,b\n", "row 2 has 3 columns"),
        (b"id,note\n1\n", "row 2 has 1 column"),
        (b'id,note\n1,"a\n', "quoted field is malformed"),
        (b"sep=;\nid;note\n", "needs --colsep ';'"),
        (b"one\0two\0", "zero byte"),
        (b"", "--header needs a first line"),
    ],
)
def test_a_malformed_sheet_is_refused_before_any_item_runs(content, cause):
    Path("items").write_bytes(content)
    with pytest.raises(InputError, match=cause):
        read_items([ItemList(path="items")], SHEET)


def test_blank_items_cause_one_warning(caplog):
    assert read_file(b"a\n\n \n", ItemFormat())[1] == [("a",), ("",), (" ",)]
    assert len(caplog.messages) == 1 and "pass -r" in caplog.messages[0]


def test_a_row_that_lacks_a_column_fails_without_running():
    plan = CommandPlan(CommandLine("rm -r out/{2}", width=None))
    assert "needs 2 columns" in plan.make_call(("a",), 1).problem


def test_items_of_a_slow_pipe_are_yielded_as_they_arrive(monkeypatch):
    reader, writer = os.pipe()
    os.write(writer, b"first\n")
    monkeypatch.setattr(os, "dup", lambda _: reader)
    _, items = read_items([ItemList(path=STDIN)], ItemFormat())
    monkeypatch.undo()
    assert next(items) == ("first",)
    os.write(writer, b"last\n")
    os.close(writer)
    assert list(items) == [("last",)]


def test_the_description_of_a_run_can_be_stored():
    Path("ref").touch()
    _, items = read_items([ItemList(("a", "b")), ItemList(("1",))], ItemFormat())
    plan = CommandPlan(CommandLine("cat ref > {1}{2}", 2, sends=["ref"], returns=["{1}{2}"]))
    stored = pickle.loads(pickle.dumps(CommandRun(plan, items, RunOptions())))
    assert [stored.plan.show(item, 1) for item in stored.items] == ["cat ref > a1", "cat ref > b1"]


@pytest.mark.parametrize(
    ("second", "links_all", "pairs", "warning"),
    [
        ("12", False, "a1 b2", ""),
        ("1", False, "a1", "linked lists have 2 and 1 items, so the rest is left out"),
        ("1", True, "a1 b1", "linked lists have 2 and 1 items, so the shorter ones are repeated"),
    ],
)
def test_linked_lists_of_unequal_lengths_cause_a_warning(second, links_all, pairs, warning, caplog):
    lists = [ItemList(("a", "b")), ItemList(tuple(second), is_linked=not links_all)]
    _, items = read_items(lists, ItemFormat(links_all=links_all))
    assert list(map("".join, items)) == pairs.split()
    assert "".join(caplog.messages) == warning


@pytest.mark.parametrize("command", ["echo {}", "echo {} | cat"])
def test_running_a_command_leaves_its_function_unchanged_as_workers_assume(command):
    plan = CommandPlan(CommandLine(command, 1))
    function = pickle.loads(pickle.dumps(plan.make_function(CommandSettings())))
    function(encode_row(plan.make_call(("first",), 1)))  # which finds the programs
    before = pickle.dumps(vars(function))
    assert function(encode_row(plan.make_call(("a",), 2)))[0] == b"a\n"
    assert type(function) in read_only_types and pickle.dumps(vars(function)) == before


@pytest.mark.parametrize(
    ("command", "items", "named"),
    [
        ("dd if=/dev/zero of=/etc/{}.new", "ab", "'/etc/a.new'"),
        ("/bin/cat /peer/{} > /peer/out/{}", "ab", "'/peer/a', '/peer/out/a'"),
        ("sed /x/d /etc/{}.new", "a", "'/etc/a.new'"),
        ("tool", ["a", "/peer/b"], "'/peer/b'"),
        ("curl https://example.org/{} | awk '/x/ {print (1+2)/3}'", "a", None),
    ],
)
def test_the_notice_names_the_paths_that_mean_the_peers_own(command, items, named, caplog):
    plan = CommandPlan(CommandLine(command))
    choice = DirectoryChoice(plan, pytest.fail, False, None)
    for item in items:
        assert choice.choose((item,), plan.command.read((item,), 1), False) == ""
    assert caplog.text.count("peer's own") == caplog.text.count(f"peer's own: {named}. ") == bool(named)


@pytest.mark.parametrize(("total", "count"), [(1, 1), (10, 3), (11, 4)])
def test_a_halt_percentage_must_be_reached_in_full(total, count):
    assert parse_halt("now,fail=30%").count_limit(total) == count


@pytest.mark.parametrize(("returned", "warnings"), [("{}.log", 1), ("OUT/{}.new", 0)])
def test_absolute_output_that_is_not_returned_causes_a_warning(returned, warnings, caplog, tmp_path_factory):
    folder = str(tmp_path_factory.mktemp("out"))
    plan = CommandPlan(CommandLine(f"tool > {folder}/{{}}.new", returns=[returned.replace("OUT", folder)]))
    choice = DirectoryChoice(plan, pytest.fail, False, None)
    assert [choice.choose((item,), [item], False) for item in "ab"] == ["", ""]
    assert caplog.text.count(f"{folder!r}, which means the peer's own") == warnings


@pytest.mark.parametrize(
    ("command", "is_optional"),
    [
        ("tool 2> TMP/{}.log", True),
        ("tool >> TMP/old", True),
        ("sh -c 'tool {} > TMP/old'", True),
        ("cat TMP/old; tool >> TMP/old", False),
        ("tool 2> TMP/log > /etc/out", False),
        ("tool 2> TMP/log > out", False),
        ("tool 2> TMP/work/log", False),
    ],
)
def test_only_output_into_a_temporary_directory_may_stay_on_peers(
    command, is_optional, caplog, monkeypatch, tmp_path
):
    monkeypatch.setattr("zlb.commands.line.references.TEMPORARY_FOLDERS", (f"{tmp_path}/",))
    (tmp_path / "old").touch()
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    plan = CommandPlan(CommandLine(command.replace("TMP", str(tmp_path))))
    can_reach = Mock(return_value=False)
    choice = DirectoryChoice(plan, lambda *_: DirectoryAccess(None), False, None, can_reach)
    chosen = [choice.choose((item,), plan.command.read((item,), 1), False) for item in "ab"]
    assert chosen == ["" if is_optional else plan.directory] * 2
    assert can_reach.call_count == caplog.text.count("means the peer's own") == is_optional
