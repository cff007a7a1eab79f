"""`zlb run` with the checkpoints of release 0.3.0, and the submitters and peers of the previous release."""

from pathlib import Path

import pytest

from tests.compat.releases import (
    CURRENT,
    PREVIOUS,
    RELEASE_0_3,
    open_releases,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def old_and_new(tmp_path_factory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_releases(tmp_path_factory) as releases:
        yield releases.install(RELEASE_0_3, "desk"), releases.install(CURRENT, "desk")


@pytest.mark.parametrize(("ours", "theirs"), [(CURRENT, PREVIOUS), (PREVIOUS, CURRENT)])
def test_the_previous_release_shares_files_directories_and_checkpoints(
    tmp_path_factory, tmp_path, monkeypatch, ours, theirs
):
    monkeypatch.chdir(tmp_path)
    Path("in").write_text("input")
    with open_releases(tmp_path_factory) as releases:
        client = releases.install(ours, "desk")
        run = "run", "--peer", releases.install(theirs, "desk").serve("peer").endpoint
        words = (
            "--checkpoint",
            "run.db",
            "--send",
            "{}",
            "--return",
            "{}.out",
            "cp {} {}.out; date +%N",
            ":::",
            "in",
        )
        first = client.run(*run, *words)
        answer = client.run(
            *run, "--json", "--env", "K=v", "cat {}; echo $K >&2; exit 3", ":::", "in.out", code=6
        )
        (item,) = [event for event in answer.events if "stdout" in event]
        assert (item["stdout"], item["stderr"]) == ("input", "v\n")
        assert item["peer"]
        assert releases.install(CURRENT, "desk").run(*run, *words).out == first.out
