"""Faults that `bin/compare` has found, as plain examples."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from zlb.calls.packing.output_drafts import name_draft

pytestmark = pytest.mark.slow


def test_the_next_delivery_removes_the_draft_of_a_killed_run_but_not_that_of_a_live_one(tmp_path):
    program = (
        "import pathlib, zlb.calls.packing.output_drafts as d; d.name_draft(pathlib.Path('out')).touch()"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
    live = Path(name_draft(tmp_path / "out").name)
    live.touch()
    assert len(os.listdir()) == 2
    assert zlb_run("--local", "--return", "out", "echo {} > out", ":::", "a").code == 0
    assert set(os.listdir()) == {"out", live.name}


def test_a_warning_precedes_another_change_to_an_input_that_several_items_have_changed():
    Path("a").write_text("first\n")
    options = "--local", "-j1", "--checkpoint", "c.db", "--send", "{}", "--return", "{}"
    words = *options, "echo more >> {}", ":::", "a", "a"
    warning = "several calls have changed"
    assert warning not in zlb_run(*words).err
    assert warning in zlb_run(*words, "a").err
