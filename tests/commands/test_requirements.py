"""An item never succeeds without an outside path or a program that it would have had at home."""

import itertools
import os
import pickle
import re
import shutil
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from zlb import Project
from zlb.calls.exchange.command_errors import LAST_ROUND, CommandNotFound
from zlb.commands.line.simple_commands import list_certain_programs, list_optional_programs
from zlb.commands.requirements import ItemNeeds
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.commands.submitter.requirement_search import RequirementSearch
from zlb.commands.worker import requirement_checks
from zlb.commands.worker.requirement_checks import provide_paths
from zlb.core import limits
from zlb.workspace import warned
from zlb.workspace.notices import Notices
from zlb.workspace.sharing_tokens import SharingTokens

HERE = "some commands run on this machine"


@pytest.fixture(autouse=True)
def top(directory, monkeypatch):
    """The project's parent, which has data, a directory for outputs and a program."""
    top = directory.parent
    for name in ("raw", "out", "bin", "project/sub"):
        (top / name).mkdir()
    (top / "raw/a.txt").write_text("one\ntwo\n")
    (top / "bin/tidy").write_text("#!/bin/sh\ntr a-z A-Z\n")
    (top / "bin/tidy").chmod(0o755)
    Path("own.txt").write_text("notes\n")
    monkeypatch.setenv("PATH", f"{top}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("RAW", f"{top}/raw")
    monkeypatch.setattr(warned, "_warned", set())
    return top


def find(line, value="x", is_line=False, trusts_peers=True, **options):
    plan = CommandPlan(CommandLine(line, **{"project": Project(), **options}))
    search = RequirementSearch(plan, True, trusts_peers, SharingTokens(outlive_us=True))
    return search.find((value,), plan.make_call((value,), 1), value if is_line else "", False)


def describe(required, top):
    paths = required.paths if required else ()
    return ", ".join(dict.fromkeys(f"{path.level} {os.path.relpath(path.shown, top)}" for path in paths))


@pytest.mark.parametrize(
    "line",
    [
        "cat ../raw/{}.txt",
        "cat TOP/raw/a.txt",
        "cat ~/raw/a.txt",
        'cat "${HOME}"/raw/a.txt',
        "cat $RAW/{}.txt",
        "cat ../*/{}*",
        "cat ../raw/{a,b}.txt",
        "for f in a; do cat ../raw/$f.txt; done # {}",
        "tool --in=../raw/a.txt",
        "tool -I../raw/a.txt",
        "tool ../raw/a.txt,own.txt",
        "bwa ../raw/a",
        "wc <../raw/a.txt",
        "cat link/a.txt",
        "cat l*/a.txt",
        "cd sub && cat ../../raw/a.txt",
        "(cd sub; ls); cat ../raw/a.txt",
        "sh -c 'cat ../raw/a.txt'",
        'echo "$(cat ../raw/a.txt)"',
        "echo ../raw/a.txt | xargs cat",
        "python -c \"open('../raw/a.txt')\"",
    ],
)
def test_each_spelling_of_an_input_is_required(line, top, monkeypatch):
    monkeypatch.setenv("HOME", str(top))
    os.symlink("../raw", "link")
    paths = find(line.replace("TOP", str(top)), "a").paths
    assert {(path.level, os.path.realpath(path.shown)) for path in paths} == {("equal", f"{top}/raw/a.txt")}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("tool > ../out/{}", "shared out"),
        ("tool > TOP/out/{}", "shared out"),
        ("tool -o ../out/{}/new", "shared out"),
        ("mkdir -p ../raw", "shared raw"),
        ("tool | tee ../raw/a.txt", "shared raw"),
        ("../bin/tidy", "equal bin/tidy"),
        ("cd sub; cat ../own.txt > ../new", ""),
        ("ln -s ../own.txt sub/{}", ""),
        ("cat /etc/passwd /nowhere/{} 2>/dev/null >/tmp/{}.log", ""),
        ("sed s/../x/ | jq '..' | awk '$1 ~ /x/ {print $2/3}'", ""),
        ("echo ../raw/a.txt $HOME", ""),
        ("RAW=sub; cat $RAW/a.txt", ""),
        ("mkdir ../out/{}; tool > ../out/{}/a; rm -r ../out/{}", ""),
        ("rm -f ../out/{}; tool > ../out/{}", "shared out"),
        ("scp {} lab:TOP/raw", ""),
    ],
)
def test_outputs_need_their_directory_and_other_words_nothing(line, expected, top):
    assert describe(find(line.replace("TOP", str(top))), top) == expected


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("touch ~/began; echo {}", ""),
        ("until test -e ~/go; do sleep 1; done; echo {}", ""),
        ("touch ~/out/{}", "shared out"),
        ("test -e ~/raw && echo {}", "equal raw"),
        ("sort -o ~/{}", "shared ."),
    ],
)
def test_a_new_marker_in_the_home_is_each_machines_own(line, expected, top, monkeypatch, capsys):
    monkeypatch.setenv("HOME", str(top))
    assert describe(find(line), top) == expected
    assert ("tests or touches its own" in capsys.readouterr().err) == (not expected)


@pytest.mark.parametrize("name", ["${a}_${b}", "${a}7${b}", "{}?{}", "$RAW?$RAW", "${a}?${b}"])
def test_text_between_two_variables_is_only_text(name, top):
    required = find(f"cp ../out/{name}/a ../out/{name}/b")
    assert describe(required, top) == "shared out"
    assert check(required) == ""


@pytest.mark.parametrize("line", ["tool {}", "cp {} {}.out", "tool > {}", "mv {} .", "mkdir {}", "rm {}"])
def test_a_requirement_does_not_depend_on_earlier_items(line, top):
    for name in ("b", "program", "included", "own"):
        (top / "raw" / name).write_text(f"\x7fELF {name}")
    (top / "raw/program").chmod(0o755)
    (top / "raw/link").symlink_to("../bin/tidy")
    (top / "raw/folder").mkdir()
    plan = CommandPlan(
        CommandLine(line, project=Project(include="../raw/included"), peer_paths=["../raw/own"])
    )
    tokens = SharingTokens(outlive_us=True)
    tokens.describe(str(top / "raw"))  # inputs share the token of the first output
    search = RequirementSearch(plan, True, True, tokens)
    for name in ("a.txt", "b", "new", "newer", "a", "program", "included", "own", "link", "folder"):
        item = (f"{top}/raw/{name}",)
        arguments = item, plan.make_call(item, 1), "", False
        assert search.find(*arguments) == RequirementSearch(plan, True, True, tokens).find(*arguments)


def test_what_is_sent_is_not_required(top):
    assert find("cat ../raw/a.txt", project=Project(include="../raw")) is None
    assert find("cat", "../raw/a.txt", sends=["{}"]) is None
    assert find("cat", f"{top}/raw/a.txt", sends=["{}"], project=None) is None
    assert find(f"tool > {top}/out/{{}}", returns=[f"{top}/out/{{}}"], project=None) is None


def test_the_advice_names_all_options_at_once(top):
    required = find("eval {}", "tidy < ../raw/a.txt > ../out/b", is_line=True)
    assert ", add --include ../raw --include ../out (or" in required.advice
    assert required.programs == ("tidy",)
    assert not required.appends and find("tidy >> ../out/log").appends
    assert f", add --project --include {top}/raw (or" in find("cat $RAW/a.txt", project=None).advice


def test_the_advice_for_one_missing_path_leaves_out_shared_ones(top):
    assert check(find(f"cat $RAW/a.txt > {top}/out/b"), RAW=f"{top}/none") == (
        f"{top}/raw/a.txt is missing. To use any machine, add --include {top}/raw"
        f" (or, if each machine has its own, pass --peer-path {top}/raw)"
    )


def copy_tree(source, target):
    return shutil.copytree(source, target, ignore=shutil.ignore_patterns(".zlb-run-*"))


def check(required, **variables):
    try:
        with provide_paths(pickle.loads(pickle.dumps(required)), variables):
            return ""
    except CommandNotFound as error:
        return str(error)


@pytest.mark.parametrize("word", ["$RAW/a.txt", "$RAW", "$RAW/*.txt"])
@pytest.mark.parametrize("whole_bytes", [0, 100])
def test_a_replica_qualifies_only_while_it_is_equal(word, whole_bytes, top, monkeypatch):
    monkeypatch.setattr(limits, "COMPARED_WHOLE_BYTES_MAX", whole_bytes)
    required = find(f"tool {word}")
    replica = top / "peer/raw"
    assert "is missing" in check(required, RAW=str(replica))
    copy_tree(top / "raw", replica)
    assert check(required, RAW=str(replica)) == ""
    with pytest.raises(CommandNotFound, match="has changed"), provide_paths(required, {"RAW": str(replica)}):
        (replica / "a.txt").write_text("longer than before")
    other = shutil.copytree(replica, top / "other/raw")
    (other / "a.txt").write_text("one\ntwo!")
    assert "differs from yours" in check(required, RAW=str(other))


def test_an_output_needs_the_directory_itself_but_a_peers_own_input_does_not(top):
    replica = copy_tree(top / "raw", top / "peer/raw")
    redirected, named = find("tool > $RAW/new"), find("tool $RAW/new")
    assert "is not shared" in check(named, RAW=str(replica))
    (replica / "new").touch()
    assert check(named, RAW=str(replica)) == ""
    with pytest.raises(CommandNotFound, match="has changed"), provide_paths(named, {"RAW": str(replica)}):
        (replica / "new").write_text("an output after all")
    assert "is not shared" in check(redirected, RAW=str(replica))
    (top / "raw/other").touch()
    assert check(redirected, RAW=f"{top}/raw") == ""


def test_an_output_beside_a_replica_is_noticed(top):
    replica = copy_tree(top / "raw", top / "peer/raw")
    required = find("index $RAW/a.txt")
    before_ns = replica.stat().st_ctime_ns

    def write_index():
        while replica.stat().st_ctime_ns == before_ns:  # file times are coarse
            (replica / "a.idx").unlink(missing_ok=True)
            (replica / "a.idx").touch()
        (replica / "a.idx").touch()

    with pytest.raises(CommandNotFound, match="has changed"), provide_paths(required, {"RAW": str(replica)}):
        write_index()


def test_a_shared_file_may_be_deleted_before_its_item_starts(top):
    lines = "tool > $RAW/a.txt", "tool -o $RAW/a.txt"
    found = list(map(find, lines))
    (top / "raw/a.txt").unlink()
    assert [check(required, RAW=f"{top}/raw") for required in found] == ["", ""]


@pytest.mark.parametrize(("program", "is_tried"), [("cp", True), ("mv", False)])
def test_a_shared_file_is_never_moved_into_a_peers_empty_directory(program, is_tried, top, monkeypatch):
    monkeypatch.setenv("OUT", f"{top}/out")
    (top / "other").mkdir()
    required = find(f"{program} $RAW/{{}} $OUT", "a.txt")
    assert (check(required, RAW=f"{top}/raw", OUT=f"{top}/other") == "") == is_tried


@pytest.mark.parametrize(("word", "is_tried"), [("$RAW", False), ("$RAW/a.txt", True), ("> $RAW/new", True)])
def test_an_empty_directory_is_the_last_resort_beside_a_shared_one(word, is_tried, top, monkeypatch):
    monkeypatch.setenv("OUT", f"{top}/out")
    (top / "other").mkdir()
    required = find(f"tool $OUT {word}")
    variables = {"RAW": f"{top}/raw", "OUT": f"{top}/other"}
    assert (check(required, **variables) == "") == is_tried
    assert check(required._replace(round_mark=LAST_ROUND), **variables) == ""


@pytest.mark.parametrize("word", ["$RAW", "$RAW/a.txt", "$RAW/*.txt"])
@pytest.mark.parametrize("is_empty", [True, False])
@pytest.mark.parametrize("take", [shutil.move, shutil.copy])
def test_an_attempt_that_strands_shared_files_names_them(word, is_empty, take, top, monkeypatch):
    monkeypatch.setenv("OUT", f"{top}/out")
    monkeypatch.setattr("zlb.commands.worker.requirement_checks.notices", Notices())
    if not is_empty:
        (top / "out/old").touch()
    own = copy_tree(top / "out", top / "peer/out")
    required = find(f"tool {word} $OUT")._replace(round_mark=LAST_ROUND)
    variables = {"RAW": f"{top}/raw", "OUT": str(own)}
    with pytest.raises(CommandNotFound) as raised, provide_paths(required, variables) as attempt:
        take(top / "raw/a.txt", own)
    fails = take is shutil.move or (is_empty and word == "$RAW")
    assert attempt.has_stranded_files == (f"{own}/a.txt" in str(raised.value)) == fails


@pytest.mark.parametrize(
    ("line", "is_tried"),
    [("cp {} $RAW/a.txt", False), ("cp -t {} $RAW/a.txt", True), ("rm $RAW/*.txt", False)],
)
def test_a_command_that_would_overwrite_a_replica_does_not_start(line, is_tried, top):
    replica = copy_tree(top / "raw", top / "peer/raw")
    assert (check(find(line), RAW=str(replica)) == "") == is_tried


def test_any_build_of_a_compiled_program_qualifies(top):
    shutil.copy(shutil.which("true"), top / "raw/tool")
    shutil.copy(shutil.which("false"), top / "out/tool")
    assert check(find("$RAW/tool"), RAW=f"{top}/out") == ""


def test_volunteers_learn_nothing_about_contents():
    assert find("cat $RAW/a.txt", trusts_peers=False).paths[0].read_bytes == 0


@pytest.mark.parametrize(
    ("line", "certain"),
    [
        ("a | b 2>&1 >c && d", "a b d"),
        ("echo; a; b", "a b"),
        ("a && b; c", "a"),
        ("a || b", ""),
        ("a; source env; b", "a"),
        ("PATH=x a", ""),
        ("if a; then b; fi", ""),
        ("f() { a; }; b", ""),
        ("module load x; a", ""),
        ("a <<END\nb\nEND", "a"),
    ],
)
def test_only_programs_that_must_run_are_checked_beforehand(line, certain):
    assert list_certain_programs(line, ["module"]) == certain.split()


def test_only_another_program_is_a_substitute():
    assert list_optional_programs("pigz a || gzip a; tidy || true") == {"pigz"}


def list_results(ended):
    assert ended.code == 0, ended.err
    return [(item["stdout"], item["peer"]) for item in ended.items]


@pytest.mark.slow
@pytest.mark.parametrize("overlay", ["0", "1"])
def test_only_the_items_that_no_peer_can_run_come_here(overlay, far, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    items = ["../raw/a.txt", "own.txt"] * 2
    ended = zlb_run(*far.option, "--project", "--json", "-kj1", "cat {} | wc -l", ":::", *items)
    assert list_results(ended) == [("2\n", None), ("1\n", far.node)] * 2
    assert ended.err.count(HERE) == 1 and "add --include ../raw (or" in ended.err


@pytest.mark.slow
@pytest.mark.parametrize("overlay", ["0", "1"])
def test_a_peer_that_shares_the_disk_takes_the_items(overlay, far, near, top, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    line = "cat ../raw/a.txt > ../out/{}"
    ended = zlb_run(*far.option, *near.option, "--project", "--json", line, ":::", *"abc")
    assert list_results(ended) == [("", near.node)] * 3
    assert [path.read_text() for path in (top / "out").iterdir()] == ["one\ntwo\n"] * 3
    assert "outside" not in ended.err


@pytest.mark.slow
def test_a_link_out_of_the_portable_copy_is_not_given_to_find(monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    ended = zlb_run("--project", "find {} -type f | wc -l", ":::", "../raw", "../raw/")
    assert (ended.code, ended.out) == (6, "1\n")
    assert "cannot be reached" in ended.err and "add --include ../raw (or" in ended.err


@pytest.mark.slow
@pytest.mark.parametrize("options", [("--send", "own.txt"), ("--workdir", "..."), ()])
def test_an_absolute_output_arrives_without_a_project(options, far, top):
    ended = zlb_run(*far.option, *options, "--json", f"touch {top}/out/{{}} | cat", ":::", "new")
    assert list_results(ended) == [("", None)] and (top / "out/new").exists()


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("program", ["tidy", "bash run.sh 2>/dev/null", "sh run.sh", "env tidy"])
def test_an_attempt_without_a_program_is_discarded(program, far, top):
    Path("run.sh").write_text("tidy | cat\n")
    line = f"echo ran | tee -a log; cat {{}} | {program} | sort >tmp && mv tmp {{}}"
    ended = zlb_run(*far.option, "--project", "--json", line, ":::", "own.txt")
    assert list_results(ended) == [("ran\n", None)]
    assert (Path("own.txt").read_text(), Path("log").read_text()) == ("NOTES\n", "ran\n")
    assert "tidy: command not found, on " in ended.err and f"--include {top}/bin\n" in ended.err


@pytest.mark.slow
def test_one_of_many_short_items_moves_alone(far):
    line = "if [ {} = 150 ]; then echo x | tidy; else echo {}; fi"
    ended = zlb_run(*far.option, "--json", "-k", line, ":::", *map(str, range(200)))
    expected = [(f"{number}\n", far.node) for number in range(200)]
    expected[150] = "X\n", None
    assert list_results(ended) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", ["true | no-such-tool | echo {}", "tidy || expr {}", "type tidy >&2 && tidy; echo {}"]
)
def test_a_line_that_does_without_a_program_stays_on_its_peer(line, far):
    assert list_results(zlb_run(*far.option, "--json", line, ":::", "a")) == [("a\n", far.node)]


@pytest.mark.slow
def test_in_a_shared_directory_the_command_is_killed_and_not_repeated(far, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("a").write_text("notes")
    ended = zlb_run(*far.option, "echo >>log; (tidy <{}) | sort >tmp && mv tmp {}", ":::", "a")
    assert ended.code == 6 and "tidy: command not found" in ended.err
    assert (Path("a").read_text(), Path("log").read_text()) == ("notes", "\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "code"),
    [("sh run.sh", "test -f ../raw/$1.txt; true"), ("awk -f run.awk", 'BEGIN {x = "../raw"}')],
)
def test_a_path_in_a_script_is_required(line, code, far, near):
    Path(line.split()[-1]).write_text(code)
    assert HERE not in zlb_run(*near.option, "--project", line, ":::", "a").err
    ended = zlb_run(*far.option, "--project", f"{line} {{}}; rm own.txt", ":::", "a")
    assert ended.code == 0 and ". To use any machine, add --include ../raw (or" in ended.err
    assert HERE in ended.err and not Path("own.txt").exists()


@pytest.mark.parametrize("line", ["./run.sh", "$RUN", "cd sub; sh ../run.sh", "python main.py", ". sub/conf"])
def test_scripts_are_followed(line, top, monkeypatch):
    monkeypatch.setenv("RUN", os.path.abspath("run.sh"))
    Path("main.py").write_text("os.system('sh run.sh')")
    Path("run.sh").write_text('. "$(dirname "$0")"/sub/conf; ./run.sh')
    Path("sub/conf").write_text("REF=$RAW")
    required = find("eval {}", line, is_line=True)
    assert (describe(required, top), required.variables[0]) == ("equal raw", ("RAW", f"{top}/raw"))
    assert find("wc", "run.sh") is None


@pytest.mark.parametrize("start", ["~", "TOP"])
def test_the_projects_own_path_in_a_script_is_required_unless_it_is_translated(start, top, monkeypatch):
    monkeypatch.setenv("HOME", str(top))
    Path("run.sh").write_text(f"cat {start}/project/own.txt".replace("TOP", str(top)))
    assert describe(find("sh {}", "run.sh"), top) == "shared project"
    assert find("sh {}", "run.sh", project=Project(include=".")) is None


def test_an_attempt_cannot_be_repeated_only_if_it_may_append_to_a_shared_file(top, monkeypatch):
    monkeypatch.setattr(requirement_checks, "notices", Notices())
    Path("run.sh").write_text("date >> $RAW/log")
    with provide_paths(find("sh run.sh"), {"RAW": f"{top}/raw"}) as attempt:
        assert attempt.may_append
    Path("run.sh").write_text("date > $RAW/log")
    with provide_paths(find("sh run.sh"), {"RAW": f"{top}/raw"}) as attempt:
        assert not attempt.may_append


@pytest.mark.slow
@pytest.mark.parametrize("code", ["cat ../raw/a.txt | cat", "ls ROOT/sub"])
def test_an_item_whose_script_names_a_missing_path_runs_here(code, far, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    Path("run.sh").write_text(code.replace("ROOT", os.getcwd()))
    ended = zlb_run(*far.option, "--project", "--json", ":::", "sh run.sh")
    assert list_results(ended)[0][1] is None
    assert HERE in ended.err and "another path" not in ended.err
    assert "ROOT" not in code or f"add --include {os.getcwd()}\n" in ended.err


@pytest.mark.slow
def test_a_portable_copy_translates_scripts_both_ways(far, top, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    monkeypatch.setenv("WORD", "two")
    code = f"#!/bin/sh\ngrep -c ${{WORD:?}} {top}/raw/a.txt\n"
    for name in ("run", "edited", "longer", "moved", "mode"):
        Path(name).write_text(code)
    before = Path("run").stat()
    line = "sh run; sed -i s/grep/rg/ edited; echo >>longer; mv moved new; chmod +x mode"
    ended = zlb_run(*far.option, "--project", "--include=../raw", "--json", ":::", line)
    assert list_results(ended) == [("1\n", far.node)]
    texts = [Path(name).read_text() for name in ("edited", "longer", "new", "mode")]
    assert texts == [code.replace("grep", "rg"), code + "\n", code, code]
    assert Path("run").stat().st_ctime_ns == before.st_ctime_ns and not Path("moved").exists()
    assert "has deleted" not in ended.err
    assert (
        "has deleted run," in zlb_run(*far.option, "--project", "--include=../raw", "gzip", ":::", "run").err
    )


@pytest.mark.slow
def test_a_computed_path_is_read_from_stderr(far):
    Path("list").write_text("../out/nowhere ../raw/a.txt")
    ended = zlb_run(*far.option, "--project", ":::", "cat $(cat list) | wc -l")
    assert ended.out == "2\n"
    assert ended.err.count(HERE) == 1 and "/raw (or" in ended.err.partition("add --include")[2]


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [([], ["--include=../raw"]), (["--include=../raw"], [])])
def test_other_includes_are_a_change_to_a_checkpoint(first, second):
    rest = "--project", "--checkpoint=c.db", "echo", ":::", "a"
    zlb_run(*first, *rest)
    assert "came from" in zlb_run(*first, *rest).err
    ended = zlb_run(*second, *rest)
    assert ended.code == 2 and "the included paths" in ended.err


@pytest.mark.slow
def test_one_hint_names_the_program_and_the_data(far, top):
    ended = zlb_run(*far.option, "--project", "tidy < {}", ":::", "../raw/a.txt")
    assert f"add --include {top}/bin --include ../raw (or" in ended.err


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("ls ../raw/1 ../raw/2 ../raw/3", "add --include ../raw"),
        ("ls ../raw/1 ../raw/a.txt", "add --include ../raw"),
        ("ls ../raw ../out ../bin", "add --include ../raw --include ../out --include ../bin"),
        ("mkdir -p ../new; echo > ../new/{}", "create ../new, and add --include ../new"),
    ],
)
def test_the_advice_names_few_and_narrow_directories(line, advice, top):
    for name in "123":
        (top / "raw" / name).mkdir()
    assert find(line).advice.partition(" (or")[0] == f". To use any machine, {advice}"


@pytest.mark.slow
def test_a_peer_that_has_declined_an_item_still_gets_others(far, near, top):
    """Either of the first two items occupies the peer that shares the disk, until the other peer has run the last."""
    done = f"/dev/shm/zlb-test-{top.name}"
    blocking = f"cat ../raw/a.txt; touch {done}-began; until test -e {done}; do sleep 0.1; done"
    # If the other peer is slow to decline, these keep the first peer from reaching the last item.
    delaying = f"for n in $(seq 100); do test -e {done}-began && break; sleep 0.1; done"
    lines = blocking, blocking, delaying, delaying, f"touch {done}"
    try:
        ended = zlb_run(*far.option, *near.option, "--project", "--json", "--timeout=60", ":::", *lines)
    finally:
        Path(done).unlink(missing_ok=True)
        Path(f"{done}-began").unlink(missing_ok=True)
    assert far.node in {peer for _, peer in list_results(ended)}


@pytest.mark.parametrize(
    ("target", "shown"),
    [("~/out/{}", "$HOME/out/x"), ("$RAW/$(date).txt", "$RAW/*"), ("$RAW/${PART}_b", "$RAW/${PART}_b")],
)
def test_a_written_path_is_shown_as_in_a_shell(target, shown, top, monkeypatch):
    monkeypatch.setenv("HOME", str(top))
    monkeypatch.setenv("PART", "a")
    assert find(f"cat ../raw/a.txt; date >> {target}").show_written().startswith(shown)


@pytest.mark.parametrize(
    "form", ["cat %s", "date > %s", "touch %s", "mv %s .", "cd %s; rm a", "tool --in=%s,a", "sh -c 'ls >%s'"]
)
def test_no_message_shows_the_marks_of_a_spelling(form, top, monkeypatch, capsys, caplog):
    monkeypatch.setenv("HOME", str(top))
    for folder, name in itertools.product(
        ("~", "$RAW", "../out", "/tmp"), ("{}", "$a", "$a?$USER/{}*", "{a,b}")
    ):
        needs = find(form % f"{folder}/{name}") or ItemNeeds((), "")
        texts = [needs.advice, *needs.single_advice, needs.show_written()]
        texts += (path.shown + path.shown_pattern for path in needs.paths)
        assert not re.search(r"\0|\\x00", "".join([*texts, capsys.readouterr().err, caplog.text]))


@pytest.mark.slow
def test_an_item_fails_if_it_leaves_a_file_above_a_portable_copy(monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    Path("run.sh").write_text("mkdir -p ../new; mv own.txt ../new/")
    ended = zlb_run("--project", ":::", "sh run.sh")
    assert ended.code == 6 and "are not returned" in ended.err
    assert Path("own.txt").exists()
