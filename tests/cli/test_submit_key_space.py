"""`zlb submit` searches the whole key space of a pattern, and says what a search leaves out."""

import json

import pytest

from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.search.checkpoint_file import CheckpointError, SearchCheckpoint
from zlb.wire import values

SEVEN_LETTERS = 26**7
PARAMS = {"encoding": "[a-z]:7", "difficulty": 99}


@pytest.mark.parametrize(
    ("arguments", "size", "omitted", "text"),
    [
        ("-e [a-z]:7", SEVEN_LETTERS, 0, ""),
        ("-e dec:12", 10**12, 0, ""),
        ("-e hex:16", 2**64, 0, ""),
        ("-e u32le", 2**32, 0, ""),
        ("-r :1000", 1000, 0, ""),
        (
            "-e [a-z]:7 -r :4Gi",
            2**32,
            SEVEN_LETTERS - 2**32,
            "46.5 % of the 8,031,810,176 strings of [a-z]:7",
        ),
        ("-e [a-z]:14", 2**64, 26**14 - 2**64, "a search ends at 2**64"),
        ("-e dec", 2**32, 2**64 - 2**32, "all integers from 2**32 on"),
        ("-e u64be", 2**32, 2**64 - 2**32, "all integers from 2**32 on"),
    ],
)
def test_the_plan_and_not_found_say_what_is_omitted(submit, grid, arguments, size, omitted, text):
    search = "-d", "9", *arguments.split()
    grid.ending = lambda job: grid.ended(job, "exhausted", "")._replace(hits=0)
    plan = json.loads(submit(*search, "--dry-run", "--json").stdout)
    done = json.loads(submit(*search, "--json").stdout.splitlines()[-1])
    assert int(plan["size"]) == grid.job.size == size
    assert int(plan.get("omitted", 0)) == int(done.get("omitted", 0)) == omitted
    for said in (submit(*search, "--dry-run").stdout, submit(*search).stderr):
        assert ("omitted" in said) == bool(omitted) and text in said


@pytest.mark.parametrize(
    ("encoding", "hint"),
    [
        (r"[\d]:4", "for digits, write 0-9"),
        (r"[a-z\d]:4", "for digits, write 0-9"),
        (r"\d{4}", "for digits, write 0-9"),
        ("?d?d?d", "for digits, write 0-9"),
        (r"[\w]:2", "write a-zA-Z0-9_"),
        ("[[:alpha:]]:2", "list the characters"),
        ("[a-z][0-9]:2", "share one set"),
        ("[A-Z]:1[a-z]:3", "--mask"),
        ("[A-Z]:1-2,[a-z]:3", "--mask"),
        ("[^a-z]:2", "cannot be negated"),
        ("[!?a-z^]:2", ""),
    ],
)
def test_regular_expressions_and_masks_are_refused_with_a_hint(submit, encoding, hint):
    result = submit("-d", "1", "-e", encoding, "--dry-run")
    said = result.stderr
    assert result.exit_code == (2 if hint else 0)
    assert ("no special meaning" in said) == bool(hint) and hint in said


@pytest.mark.parametrize(
    ("mask", "unused"),
    [("?l?d,?d?d?d", "?l?d,"), ("ab,cd,?d", "ab,cd,"), ("?l?d,?1?d", ""), ("?d?d,", ""), ("?d??1", "")],
)
def test_an_unused_custom_set_gets_a_warning(submit, caplog, mask, unused):
    said = submit("-d", "1", "--mask", mask, "--dry-run").stderr + caplog.text
    assert ("warning" in said and f"so {unused} " in said) if unused else "?1 to ?4" not in said


def test_a_checkpoint_is_continued_in_a_longer_range_and_refused_in_a_shorter_one(tmp_path):
    def open_checkpoint(stop):
        job = SearchJob("j-1", "md5", values.pack(PARAMS), ((0, stop),), StopRule.FIRST, 1)
        checkpoint = SearchCheckpoint(job, tmp_path / "checkpoint")
        checkpoint.load(Oracle(lambda n: None))
        return checkpoint

    old = open_checkpoint(2**32)
    old.done = ((0, 2**32),)
    old.save()
    assert open_checkpoint(SEVEN_LETTERS).remaining == ((2**32, SEVEN_LETTERS),)
    with pytest.raises(CheckpointError, match="different range"):
        open_checkpoint(2**32 - 1)
