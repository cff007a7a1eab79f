"""What `--send` leaves out: files that the user has forgotten, checkpoints, and a checkpoint's view of outputs."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from zlb import File
from zlb.commands.submitter.named_files import NamedFiles
from zlb.commands.submitter.plan import CommandLine, CommandPlan
from zlb.maps.checkpoint.own_outputs import omit_own_outputs
from zlb.maps.checkpoint.store import CheckpointDatabase, NewRow
from zlb.maps.checkpoint.stored_outputs import describe_output


def test_the_files_that_a_script_mentions_are_sent_except_to_volunteers(caplog):
    for name in ("the table", "lib.sh", "lab.ini", "sent.ini", "a.json"):
        Path(name).touch()
    Path("main.sh").write_text(". lib.sh; tool lab.ini sent.ini a.json")
    plan = CommandPlan(
        CommandLine("sh main.sh 'the table'", sends=["main.sh", "sent.ini"], returns=["{}.json"])
    )
    call = plan.make_call(("a",), 1)
    completed = NamedFiles(plan, False, False).complete(("a",), 1, call)
    assert [file.name for file in completed.files] == ["the table", "lib.sh", "lab.ini"]
    refused = NamedFiles(plan, True, False).complete(("a",), 1, call)
    assert refused.problem.endswith("add --send 'the table'") and not refused.files
    assert "a script seems to use lib.sh" in caplog.text


@pytest.mark.slow
def test_a_sent_directory_may_hold_the_checkpoint_and_the_outputs():
    def run():
        files = "--checkpoint", "c.db", "--send", ".", "--return", "out/{}"
        return zlb_run("--local", "--json", *files, "ls; mkdir -p out; touch out/{}", ":::", "a").items[0]

    Path("input").touch()
    assert run()["stdout"] == "input\n"
    assert run()["resumed"]
    Path("input").write_text("edited")
    assert not run()["resumed"]


@pytest.mark.slow
def test_an_edit_to_an_input_that_looks_like_an_output_runs_the_items_again():
    def run():
        files = "--checkpoint", "c.db", "--send", ".", "--return", "{}.txt"
        return zlb_run("--local", "--json", *files, "cat params.txt > {}.txt", ":::", "a")

    Path("params.txt").write_text("first")
    assert "will not resume" not in run().err
    Path("params.txt").write_text("edited")
    run()
    assert Path("a.txt").read_text() == "edited"


@pytest.mark.slow
def test_a_run_that_began_with_its_outputs_in_place_resumes():
    words = (
        "--local",
        "--json",
        "--checkpoint",
        "c.db",
        "--send",
        ".",
        "--return",
        "{}.txt",
        "echo 1 > {}.txt",
        ":::",
        "a",
    )
    Path("a.txt").write_text("1\n")
    zlb_run(*words)
    assert zlb_run(*words).items[0]["resumed"]


@pytest.mark.parametrize(
    ("pattern", "omitted"), [("*.txt", {"same.txt", "touched.txt"}), ("*", set()), ("**", set())]
)
def test_only_stored_outputs_that_are_unchanged_and_match_are_omitted(pattern, omitted):
    written = "same.txt", "touched.txt", "edited.txt", "earlier-stage.csv"
    for name in (*written, "params.txt"):
        Path(name).touch()
    with closing(CheckpointDatabase("c.db")) as store:
        store.add([NewRow(0, b"key", b"result", ())], [describe_output(".", name) for name in written])
        store.commit()
    os.utime("touched.txt", (1, 1))
    Path("edited.txt").write_text("edited")
    with closing(CheckpointDatabase("c.db", is_read_only=True)) as store:
        (directory,) = omit_own_outputs([File(".")], [pattern], store)
    assert {*written, "params.txt"} - dict(directory.snapshot().signature).keys() == omitted
