"""A checkpoint compares a project's files. Where only the decision matters, `--dry-run` shows it."""

import os
import subprocess
import sys
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.project_trees import write_files
from zlb.commands.submitter.named_files import NamedFiles
from zlb.core.limits import WATCHED_FOLDERS_MAX

pytestmark = pytest.mark.slow


def run(command, items, *options):
    return zlb_run(
        "--project", "--quiet", "-kj1", "--checkpoint", "c.db", *options, command, ":::", *items.split()
    )


def plan(command, items):
    """Return the commands that would run, or the files that the refusal names."""
    end = run(command, items, "--dry-run")
    if end.code == 2:
        return end.err.partition("a change to ")[2].partition(":")[0].replace("the file ", "")
    assert (end.code, "reusing" in end.err) == (0, False)
    return end.out.splitlines()


def edit(change):
    subprocess.run(change, shell=True, check=True)


def test_an_item_runs_again_and_unopened_files_do_not_matter():
    command = "cat data/{}"
    assert run(command, "a b").out == "1\n2\n"
    write_files({"data/a": "3\n", "data/c": "4\n", "lib/new": "", "settings": "y\n"})
    assert plan(command, "a b c") == ["cat data/a", "cat data/c"]
    assert run(command, "a b c").out == "3\n2\n4\n"
    os.remove("settings")
    assert plan(command, "a b c") == []


STEP = f"""
cat $(echo conf)/rate current $(echo refs)/*; find $(echo tree) -type f; test -f extra.cfg && echo extra
{sys.executable} tools/step.py; echo > $1.out; mv $(echo spare) used-$1; true notes.md
"""
CHANGES = {
    "echo 2 > conf/rate": "conf/rate",
    "rm conf/rate": "conf/rate",
    "echo 2 > v1": "v1",
    "echo 2 > notes.md": [],
    "ln -sf v2 current": "current",
    "rm current; echo 3 > current": "current",
    "touch refs/new": "refs/new",
    "mkdir tree/deep/new; touch tree/deep/new/leaf": "tree/deep/new/leaf",
    "rm tree/deep/leaf": "tree/deep/leaf",
    "touch extra.cfg": "extra.cfg",
    "touch tools/two.csv": "tools/two.csv",
    "echo 2 > tools/helper.py": "tools/helper.py",
    "touch conf/rate conf/new new.txt tools/plot.py tools/plot.png": [],
    "echo 2 | tee settings conf/other v2 tree/deep/leaf; rm notes.md": [],
}


@pytest.mark.parametrize("overlay", ["1", "0"])
@pytest.mark.sampled(3)
def test_exactly_the_changes_to_what_items_have_opened_are_refused(overlay, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    names = "conf/rate conf/other v1 v2 refs/one tree/deep/leaf tools/one.csv tools/helper.py notes.md"
    step = "import glob, helper\nfor name in glob.glob('tools/*.csv'): open(name)"
    write_files(dict.fromkeys(names.split(), "1") | {"step.sh": STEP, "tools/step.py": step, "spare": ""})
    os.symlink("v1", "current")
    line = "sh step.sh", "a"
    assert run(*line).code == 0
    edit("cp -a . ../saved")
    found = {}
    for change in CHANGES:
        edit(change)
        found[change] = plan(*line)
        edit("rm -r ./*; cp -a ../saved/. .")
    assert found == CHANGES


@pytest.mark.parametrize("overlay", ["1", "0"])
@pytest.mark.sampled(3)
def test_opens_are_seen_after_an_earlier_item_has_replaced_a_directory(overlay, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    line = (
        "if [ {} = a ]; then rm -r empty; mkdir empty; else cat $(echo data)/b; ls empty; fi; touch {}.out",
        "a b",
    )
    os.mkdir("empty")
    assert run(*line).out == "2\n"
    write_files({"data/b": "4\n", "empty/new": ""})
    assert plan(*line) == "data/b, empty/new"


def test_a_file_counts_from_the_run_whose_items_first_open_it():
    command = "cat $(echo data)/$(echo {})"
    run(command, "a")
    write_files({"data/b": "3\n"})
    assert run(command, "a b").out == run(command, "a b").out == "1\n3\n"
    write_files({"data/b": "2\n"})
    assert plan(command, "a b") == "data/b"


def test_an_items_own_file_counts_for_all_if_another_item_opens_it():
    line = "cat {} $(echo data)/a", "data/a data/b"
    run(*line)
    write_files({"data/a": "3\n"})
    assert plan(*line) == "data/a"


def test_any_edit_is_refused_once_an_items_opens_were_not_all_seen():
    events = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    flood = f"for n in $(seq {events}); do : <data/a <data/b; done"
    line = f"if [ {{}} = flood ]; then {flood}; fi", "calm flood"
    assert run(*line).code == 0
    write_files({"settings": "y\n", "new": ""})
    assert plan(*line) == "settings"
    assert "after a change to new, settings." in run(*line, "--if-changed", "restart").err


def test_a_file_that_an_item_moves_before_it_reads_it_counts():
    line = "mv $(echo sett)ings moved; cat moved; mv moved $(echo sett)ings; : {}", "a"
    assert run(*line).out == "x\n"
    write_files({"settings": "y\n"})
    assert plan(*line) == "settings"


@pytest.mark.nightly
def test_any_edit_is_refused_in_a_project_with_too_many_directories():
    for number in range(WATCHED_FOLDERS_MAX):
        os.mkdir(f"data/{number}")
    run("true", "a")
    write_files({"settings": "y\n"})
    assert plan("true", "a") == "settings"


@pytest.mark.parametrize("is_detached", [False, True])
@pytest.mark.sampled(3)
def test_a_file_in_an_items_directory_repeats_only_that_item(is_detached):
    write_files({"one/part": "1\n", "one/note": "", "two/part": "2\n"})
    line = "cat {}/p*", "one two"
    run(*line, *["--detach"] * is_detached)
    if is_detached:
        subprocess.run([sys.executable, "-m", "zlb", "wait"], check=True, timeout=120)
    write_files({"one/note": "edited", "two/part": "3\n"})
    assert plan(*line) == ["cat two/p*"]
    write_files({"one/part2": ""})
    assert plan(*line) == "one/part2"


@pytest.mark.parametrize("is_detached", [False, True])
@pytest.mark.sampled(2)
def test_an_item_runs_again_if_a_file_of_its_name_appears_beside_an_opened_one(is_detached):
    write_files({"extra/a.json": "1", "base.json": "0", "step.sh": "cat extra/$1.json || cat base.json"})
    assert run("sh step.sh", "a b c").out == "100"
    write_files(dict.fromkeys(["extra/b.json", "extra/d.json", "extra/c.png", "data/c.json", "c.json"], "2"))
    assert plan("sh step.sh", "a b c d") == ["sh step.sh b", "sh step.sh d"]
    run("sh step.sh", "a b c d", *["--detach"] * is_detached)
    if is_detached:
        subprocess.run([sys.executable, "-m", "zlb", "wait"], check=True, timeout=120)
    assert plan("sh step.sh", "a b c d") == []
    assert run("sh step.sh", "a b c d").out == "1202"


def test_a_variable_counts_if_an_opened_file_names_it(monkeypatch):
    write_files({"hidden.sh": "echo $RATE"})
    line = "sh $(echo hid)den.sh", "a"
    run(*line)
    monkeypatch.setenv("RAT", "1")
    assert plan(*line) == []
    monkeypatch.setenv("RATE", "1")
    assert plan(*line) == "the environment variable RATE"
    assert run(*line, "--if-changed", "restart").out == run(*line).out == "1\n"


def test_a_new_match_of_a_sent_wildcard_is_refused_unless_it_is_an_output():
    def send():
        options = "--checkpoint", "c.db", "--send", "{}", "--return", "data/{}.out"
        return zlb_run(*options, "cat {} data/* > data/{}.out", ":::", "settings")

    assert send().code == send().code == 0
    write_files({"data/c": ""})
    assert "a change to the files that a wildcard matches" in send().err


def test_an_item_runs_again_if_its_own_wildcard_matches_other_files():
    def send():
        line = "cat {}/*.txt 2>/dev/null | tr -d '\\n' > {}/all.txt"
        assert zlb_run("--checkpoint=c.db", "--return={}/all.txt", line, ":::", "one", "two").code == 0
        return Path("one/all.txt").read_text(), Path("two/all.txt").stat().st_mtime_ns

    write_files({"one/note": "", "two/a.txt": "2"})
    _, unchanged = send()
    for files, expected in [({}, ""), ({"one/b.txt": "b"}, "b"), ({"one/c.txt": "c"}, "bc")]:
        write_files(files)
        assert send() == (expected, unchanged)
    os.remove("one/c.txt")
    assert send() == ("b", unchanged)


def test_a_result_without_the_names_of_its_matches_is_found(monkeypatch):
    """Earlier releases have stored those."""
    words = "--checkpoint=c.db", "--return={}.out", "cat {}/* > {}.out", ":::", "data"
    with monkeypatch.context() as patch:
        patch.setattr(NamedFiles, "list_own_matches", lambda *_: None)
        zlb_run(*words)
    assert "came from c.db" in zlb_run(*words).err


@pytest.mark.parametrize(
    "listing", [None, os.listdir, partial(os.system, "ls")], ids=["none", "own", "child"]
)
def test_only_a_calls_own_listing_makes_a_new_file_count(listing):
    def work(name):
        import colorsys  # noqa: F401 - for which Python lists the project

        return len(Path(name + ".json").read_text()), listing and bool(listing())

    def run_map():
        with zlb.Grid(1, project=True, requirements=[]) as grid:
            return list(grid.map(work, ["config"], checkpoint="c.db"))

    write_files({"config.json": "1"})
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(os.getcwd())
        first = run_map()
        write_files({"results.json": "1"})
        with pytest.raises(zlb.ZlbError, match=r"results\.json") if listing else nullcontext():
            assert run_map() == first


@pytest.mark.parametrize("overlay", ["1", "0"])
@pytest.mark.sampled(2)
def test_a_file_that_a_call_has_missed_counts_unless_the_call_has_failed(overlay, monkeypatch):
    def work(name):
        with suppress(FileNotFoundError):
            open(f"data/{name}.tried").close()
        Path(f"data/{name}.made").exists() or Path(f"data/{name}.made").touch()
        return os.path.exists(f"data/{name}.asked"), os.path.exists(name), Path(f"data/{name}").read_text()

    def run_map():
        with zlb.Grid(1, project=True, requirements=[]) as grid:
            return list(grid.map(work, "cabd", checkpoint="c.db", return_exceptions=True, chunksize=2))

    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    write_files({"data/d": ""})
    assert isinstance(run_map()[0], FileNotFoundError)
    write_files({"data/c": "3", "data/other.asked": "", "b": ""})
    assert [(asked, exists) for asked, exists, _ in run_map()] == [(False, name == "b") for name in "cabd"]
    for name in "data/b.tried", "data/b.asked", "data/d.asked":
        write_files({name: ""})
        with pytest.raises(zlb.ZlbError, match=f"a change to the file {name}\\. "):
            run_map()
        os.remove(name)


def test_no_checkpoint_belongs_to_a_project():
    assert (
        zlb_run("--project", "--checkpoint", "data/first.db", "head -c 1100000 /dev/zero #", ":::", "a").code
        == 0
    )
    write_files({"data/page": "x" * 4096, "data/a.output": "", "data/first.db-journal": ""})
    assert os.path.isdir("data/first.db.output")
    assert run("ls", "data").out.split() == ["a", "a.output", "b", "page"]


@pytest.mark.parametrize("is_detached", [False, True])
def test_the_changes_of_the_job_itself_do_not_count(is_detached):
    script = "echo $1 >>log; chmod u+x settings; case $1 in *a) mv $1 moved; ln -s moved link;; *) echo 9 >$1;; esac"
    write_files({"work.sh": script, "log": "0\n"})
    line = "sh work.sh", "data/a data/b"
    assert run(*line, *["--detach"] * is_detached).code == 0
    if is_detached:
        subprocess.run([sys.executable, "-m", "zlb", "wait"], check=True, timeout=120)
    assert (os.listdir("data"), Path("link").read_text(), Path("log").read_text()) == (
        ["b"],
        "1\n",
        "0\ndata/a\ndata/b\n",
    )
    os.utime("moved", (1, 1))
    assert plan(*line) == []
    write_files({"data/a": "new\n", "log": "edited\n", "moved": "edited\n"})
    os.remove("link")
    assert plan(*line) == ["sh work.sh data/a"]
    write_files({"work.sh": ""})
    assert "before a change to the script work.sh" in run(*line).err


@pytest.mark.parametrize("options", [(), ("--detach",), ("--dry-run",)])
@pytest.mark.sampled(3)
def test_an_edit_to_a_file_that_no_line_names_is_refused(options):
    line = "cat $(cat {})", "one"
    write_files({"one": "settings"})
    assert run(*line).out == "x\n"
    write_files({"settings": "y\n"})
    refused = run(*line, *options)
    assert (refused.code, refused.out) == (2, "")
    assert "before a change to the file settings:" in refused.err
    assert run(*line, "--if-changed", "restart").out == "y\n"
    write_files({"settings": "z\n"})
    assert run(*line, "--if-changed", "reuse").out == run(*line).out == "y\n"


@pytest.mark.parametrize("source", [":::: list", "< list"])
@pytest.mark.sampled(3)
def test_edits_to_the_list_a_failed_input_and_the_own_log_are_not_refused(source):
    def run_in_shell():
        words = f"--project --checkpoint c.db -k 'grep -v bad data/{{}}' {source}"
        return subprocess.call(f"{sys.executable} -m zlb run {words} >> log 2>&1", shell=True)

    write_files({"list": "a\nb\n", "data/b": "bad\n", "data/c": "3\n", ".zlbignore": ""})
    assert run_in_shell() == 6
    write_files({"list": "a\nb\nc\n", "data/b": "2\n", ".zlbignore": "*.png"})
    assert run_in_shell() == 0
    assert "1 item came from c.db" in Path("log").read_text()


def test_a_restart_takes_effect_unless_only_an_item_has_changed():
    line = "cat set* {}", "data/a data/b"
    restart = "--if-changed", "restart"
    run(*line)
    write_files({"data/a": "3\n"})
    assert run(*line, *restart, "--dry-run").out == "cat set* data/a\n"
    write_files({"settings": "y\n"})
    assert "starting afresh after a change to settings." in run(*line, *restart, "--detach").err
    subprocess.run([sys.executable, "-m", "zlb", "wait"], check=True, timeout=120)
    assert run(*line) == (0, "y\n3\ny\n2\n", "")


def test_a_map_follows_paths_and_links_among_its_arguments(caplog):
    os.symlink("data/a", "link")
    paths = [Path("link").absolute(), Path("data/b")]
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        assert list(grid.map(Path.read_text, paths, checkpoint="c.db")) == ["1\n", "2\n"]
        write_files({"data/a": "3\n", "settings": ""})
        caplog.clear()
        assert list(grid.map(Path.read_text, paths, checkpoint="c.db")) == ["3\n", "2\n"]
    assert not caplog.messages


def test_a_deleted_output_is_no_change_to_the_project_after_other_changes_were_accepted():
    line = "cat data/{} > {}.out", "a b"
    run(*line)
    run(*line, "--if-changed", "reuse")
    os.remove("a.out")
    assert run(*line).code == 0
    assert Path("a.out").read_text() == "1\n"


def test_an_item_that_appends_to_its_file_runs_again_only_if_that_gets_other_contents():
    line = "echo more >> {}", "data/a data/b"
    run(*line)
    os.utime("data/b", (1, 1))
    for text in ("corrected\n", "1\n"):
        write_files({"data/a": text})
        assert run(*line).code == 0
        assert [Path("data", name).read_text() for name in "ab"] == [f"{text}more\n", "2\nmore\n"]


def test_an_edit_to_the_file_of_an_item_that_is_left_out_is_not_refused():
    run("cat {}", "data/a data/b")
    write_files({"data/b": "3\n"})
    assert run("cat {}", "data/a").out == "1\n"


def test_an_edit_is_not_refused_before_any_item_has_succeeded():
    line = "grep y $(cat {})", "one"
    write_files({"one": "settings"})
    assert run(*line).code == 6
    write_files({"settings": "y\n"})
    assert run(*line).out == "y\n"
