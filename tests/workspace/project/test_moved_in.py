"""An outside file that an item moves into its private directory survives, however that item ends."""

import errno
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import zlb
from tests.support.deliveries import deliver, pack, refuse, shell
from tests.support.project_trees import write_files
from tests.support.waiting import wait_until
from zlb.core.limits import OUTSIDE_READS_MAX
from zlb.workspace.change_rows import describe_file, mark_moved_in
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.moved_in import MovedIn
from zlb.workspace.moved_in.spares import rescue_unsurveyed
from zlb.workspace.moved_in.watch import MoveWatch, Naming

ZLB = sys.executable, "-m", "zlb"
RUN = *ZLB, "run", "--local", "--project", "-j1"
INBOX = {"x": "one", "y": "two", "d/e/f": "three", "d/e/g": "four"}


@pytest.fixture(autouse=True)
def inbox(project):
    write_files({f"../inbox/{name}": text for name, text in INBOX.items()})
    shell("find ../inbox -exec touch -t 200101010000 {} +")  # as after unpacking an archive
    return project.parent / "inbox"


def read(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def call(*words, code=0):
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr


def kill_after(line, inbox):
    """Return the warnings of the parent of a worker that has died after a line."""
    tree = inbox.parent / "tree"
    tree.mkdir()
    watch = MoveWatch(str(inbox.parent))
    watch.begin(str(tree), 0, "run")
    watch.add_destination(str(inbox / "d"))
    for name in "xyd":
        watch.add(str(inbox / name), Naming.OWN)
    shell(f"I=../inbox; {line}", tree)
    heir = MoveWatch(str(inbox.parent))
    heir.read_note()
    warnings = rescue_unsurveyed(heir)
    shutil.rmtree(tree)
    return warnings


@pytest.mark.parametrize("can_link", [True, False])
@pytest.mark.parametrize(
    "line",
    ["mv $I/d z", "mv $I/* .; rmdir $I", "cp -a $I/d .; rm $I/d/e/f", "cp -a $I/* .; echo new > d/e/h"],
)
def test_what_was_moved_in_goes_back(line, can_link, inbox, monkeypatch):
    if not can_link:
        monkeypatch.setattr(os, "link", refuse(errno.EXDEV))
    assert kill_after(line, inbox) == []
    assert read(inbox) == INBOX


@pytest.mark.parametrize(
    "line", ["cat $I/x > z; rm $I/x", "mv $I/x .; touch $I/x", "mv $I/x p; mv $I/y q", "mv $I/d .; touch d/h"]
)
def test_what_cannot_go_back_is_kept_beside_its_place(line, inbox):
    (warning,) = kill_after(line, inbox)
    (kept,) = inbox.glob("?.zlb-kept-run-*")
    assert str(kept) in warning
    assert sorted(filter(None, read(inbox).values())) == sorted(INBOX.values())


def test_a_move_to_another_outside_directory_stays(inbox):
    assert kill_after("wc $I/x > count; mv $I/x $I/d", inbox) == []
    assert sorted(os.listdir(inbox)) == ["d", "y"]


@pytest.mark.slow
@pytest.mark.parametrize("overlay", ["0", "1"])
def test_a_success_completes_the_move_and_undo_leaves_the_last_copies(overlay, inbox, project, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    before = read(project)
    call(
        *RUN,
        ":::",
        "mv ../inbox/x . && echo 1 > log",
        f"mv {inbox}/d .",
        f"cat {inbox}/y > y && rm {inbox}/y",
    )
    assert os.listdir(inbox) == []
    assert f"last copy of {inbox}/x" in call(*ZLB, "undo", code=6)
    assert read(project) == before | INBOX
    shell("mv x y d ../inbox")
    call(*ZLB, "undo")


@pytest.mark.slow
def test_an_interrupt_puts_the_file_back(inbox, capfd):
    with subprocess.Popen([*RUN, "mv {} . && sleep 600", ":::", inbox / "x"], start_new_session=True) as run:
        wait_until(lambda: not (inbox / "x").exists())
        os.killpg(run.pid, signal.SIGINT)
    assert read(inbox) == INBOX
    assert f"find {inbox} -name '*.zlb-kept-" in capfd.readouterr().err


@pytest.mark.slow
def test_each_retry_finds_its_file_and_only_a_delivered_failure_moves_it(inbox):
    lines = f"mv {inbox}/x* . && false", f"mv {inbox}/d . && kill -9 $PPID"
    assert "cannot stat" not in call(*RUN, "--retries", "1", ":::", *lines, code=6)
    assert not (inbox / "x").exists()
    assert read(inbox) | {"x": Path("x").read_text()} == INBOX


@pytest.mark.slow
def test_a_call_moves_a_file_only_if_it_is_delivered(inbox, monkeypatch):
    def take(path, divisor=1):
        shutil.move(path, ".")
        return 1 / divisor

    with zlb.Grid(1, project=True) as grid:
        with pytest.raises(ZeroDivisionError):
            grid.submit(take, inbox / "d", 0).result()
        with monkeypatch.context() as patch:
            patch.setattr("zlb.workspace.outputs.output_drafts.create_file", refuse(errno.ENOSPC))
            with pytest.raises(zlb.JobFailed, match="No space"):
                grid.submit(take, inbox / "x").result()
        assert read(inbox) == INBOX
        grid.submit(take, inbox / "x").result()
        grid.submit(take, inbox / "d").result()
        grid.submit(lambda: take(inbox / "y")).result()
    assert (os.listdir(inbox), Path("x").read_text()) == ([], "one")


@pytest.mark.slow
def test_a_file_that_items_compete_for_is_taken_once(inbox, project):
    call(*RUN, "--detach", f"mv {inbox}/x taken-{{}} || true", ":::", "first", "second")
    call(*ZLB, "wait")
    assert ([path.name for path in project.glob("taken-*")], sorted(os.listdir(inbox))) == (
        ["taken-first"],
        ["d", "y"],
    )


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("reader", "code"),
    [("echo 1", 0), ("cat $I/x", 0), ("cat $I/d/e/f", 6), ("tar c $I/d/", 6), ("cat $I/d/e/*", 6)],
)
def test_undo_leaves_an_output_only_if_the_removed_file_may_be_in_it(reader, code, inbox):
    call(*RUN, f"{reader} > out; rm $I/d/e/{{}}".replace("$I", str(inbox)), ":::", "f")
    call(*ZLB, "undo", code=code)
    assert Path("out").exists() == bool(code)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "argument", "is_kept"),
    [
        ("(I / 'x').read_text(); (I / 'd/e/f').unlink()", "", False),
        ("(I / 'd/e/f').read_text(); (I / 'd/e/f').unlink()", "", True),
        ("(I / 'd/e/f').read_text(); shutil.rmtree(I / 'd')", "", True),
        ("shutil.rmtree(I / 'd')", "d/e/f", True),
        ("[path.read_text() for path in (*I.glob('many/*'), I / 'x')]; (I / 'x').unlink()", "", True),
    ],
)
def test_a_failed_call_keeps_its_files_if_it_may_have_read_what_it_has_removed(
    steps, argument, is_kept, inbox
):
    write_files({f"../inbox/many/{number}": "1" for number in range(OUTSIDE_READS_MAX)})
    program = f"""
import shutil, zlb
from pathlib import Path
I = Path("{inbox}")
def take(_):
    {steps}
    Path("out").write_text("last copy")
    raise ValueError
with zlb.Grid(1, project=True) as grid:
    assert type(grid.submit(take, "{argument and inbox / argument}").exception()) is ValueError
"""
    call(sys.executable, "-c", program)
    assert [path.read_text() for path in inbox.rglob("*.zlb-kept-*/out")] == ["last copy"] * is_kept


@pytest.mark.slow
def test_a_later_run_does_not_find_what_an_uncollected_job_has_taken(inbox, project, monkeypatch):
    store = inbox.parent / "store"
    monkeypatch.setenv("ZLB_STORE_DIR", str(store))
    (inbox / "d/empty").touch()
    call(*RUN, "--detach", "mv {} .", ":::", inbox / "x", inbox / "d")
    wait_until(lambda: b"complete" in subprocess.check_output([*ZLB, "jobs"]))
    spares = list(store.glob("*/.zlb-kept-*"))
    assert set(os.listdir(inbox)) == {"y", *(spare.name for spare in spares)}
    assert {text for spare in spares for text in read(spare).values()} == {"", "one", "three", "four"}
    call(*ZLB, "wait")
    assert os.listdir(inbox) == ["y"] and not any(spare.exists() for spare in spares)
    assert read(project).items() >= {"x": "one", "d/e/f": "three"}.items()


@pytest.mark.slow
def test_forgetting_a_job_leads_to_its_spares(inbox):
    call(*RUN, "--detach", "--name", "taker", "mv {} .", ":::", inbox / "x")
    wait_until(lambda: b"complete" in subprocess.check_output([*ZLB, "jobs"]))
    (command,) = re.findall("find .*", call(*ZLB, "forget", "taker"))
    assert Path(subprocess.getoutput(command), "1").read_text() == "one"


@pytest.mark.parametrize(("spare", "stays"), [("one", False), ("new", True)])
def test_a_delivery_removes_only_a_spare_that_equals_its_file(spare, stays, inbox):
    write_files({"../moved": "one", "../inbox/x": spare})
    rows = [describe_file("x", "../moved", os.stat("../moved"), Writing.UNKNOWN)]
    mark_moved_in(rows, {"x": MovedIn(str(inbox / "x"), str(inbox / "x"))})
    deliver(pack(rows))
    assert (inbox / "x").exists() == stays


@pytest.mark.slow
def test_a_script_names_its_file_by_the_item_and_an_equal_file_is_moved_too(inbox):
    shutil.copy2(inbox / "y", "y")
    Path("take.sh").write_text(f"mv {inbox}/$1 . && [ $1 = y ] || gzip $1\n")
    call(*RUN, "sh take.sh {}", ":::", "x", "y")
    assert os.listdir(inbox) == ["d"]
    assert "left x.gz: it may be the last copy" in call(*ZLB, "undo", code=6)


EXPORT = """\
import ctypes, os, pathlib, sys, zlb
def export(number, *given):
    path = pathlib.Path(sys.argv[1], f"rows{number}")
    ctypes.CDLL(None).system(f"echo {number} > {path}".encode())  # or another program delivers an input
    taken = [path, path.with_name("xy"[number])] if sys.argv[2] == "and an input" else [path]
    rows = "".join(one.read_text() for one in taken)
    pathlib.Path("out").write_text(rows)
    with open("log", "a") as log:
        log.write(rows)
    for one in taken:
        one.unlink()
with zlb.Grid(1, project=True, requirements=[]) as grid:
    for number in 0, 1:
        given = [pathlib.Path(sys.argv[1], f"rows{number}")] * (sys.argv[2] == "as an argument")
        for one in given:
            one.touch()
        grid.submit(export, number, *given).result()
"""


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["alone", "and an input", "as an argument"])
def test_undo_passes_only_a_possible_scratch_file_and_keeps_what_was_made_of_it(kind, inbox, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(inbox))
    write_files({"out": "former", "log": "start\n"})
    call(sys.executable, "-c", EXPORT, inbox, kind)
    monkeypatch.setenv("ZLB_UNDO", "0")
    if kind != "alone":
        assert "left out: it may be the last copy" in call(*ZLB, "undo", code=6)
        return
    (kept,) = re.findall(r"stay in (\S+)", call(*ZLB, "undo"))
    assert (Path("out").read_text(), Path("log").read_text()) == ("former", "start\n")
    assert sorted(read(Path(kept)).values()) == ["0\n", "1\n", "start\n0\n1\n"]
