"""`zlb run` with the checkpoints, submitters and peers of earlier releases. "Old" is 0.3.0, which differs most."""

from hashlib import sha256
from pathlib import Path

import pytest

from tests.compat.releases import (
    CURRENT,
    PREVIOUS,
    RELEASE_0_3,
    RELEASE_0_4,
    RELEASE_0_5,
    RELEASE_0_6,
    open_releases,
    pair_releases,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def old_and_new(tmp_path_factory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_releases(tmp_path_factory) as releases:
        yield releases.install(RELEASE_0_3, "desk"), releases.install(CURRENT, "desk")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "words",
    [
        ("date", "+{1}%N{2.}{#}", ":::", "a", "b", ":::", "c.d"),
        (
            "--send",
            "ref",
            "--send",
            "{}",
            "--return",
            "{}.out",
            'cat ref "{}" > {}.out; date +%N$HOME',
            ":::",
            "in",
            "ref",
        ),
    ],
    ids=["plain", "with files"],
)
def test_an_old_checkpoint_resumes_without_running_anything(old_and_new, words):
    Path("ref").write_text("reference")
    Path("in").write_text("input")
    first, second = (one.run("run", "-j1", "-k", "--checkpoint", "run.db", *words) for one in old_and_new)
    assert second.out == first.out and "2 items came from run.db" in second.err


def test_an_old_submitter_keeps_its_meaning_on_a_new_peer(old_and_new):
    old, new = old_and_new
    answer = old.run(
        "run", "--peer", new.serve("peer").endpoint, "-k", "echo $0; exit {}", ":::", "0", "3", code=6
    )
    assert answer.out == "sh\nsh\n" and "exit code 3" in answer.err


@pytest.mark.parametrize("release", [RELEASE_0_3, RELEASE_0_6])
@pytest.mark.nightly
def test_slot_numbers_go_only_to_new_peers(release, tmp_path_factory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_releases(tmp_path_factory) as releases:
        old, new = releases.install(release, "desk"), releases.install(CURRENT, "desk")
        run = "run", "-j1", "--peer", old.serve("peer").endpoint
        words = "echo {%}", ":::", "a", "b", "c"
        assert "needs zlb 0.7.0" in new.run(*run, *words, code=6).err
        assert new.run(*run, "--peer", new.serve("peer").endpoint, *words).out == "1\n1\n1\n"


@pytest.mark.nightly
def test_an_old_peer_gives_the_same_result_or_none(old_and_new):
    old, new = old_and_new
    run = "run", "--peer", old.serve("peer").endpoint, "-k"
    answer = new.run(*run, "[[ {} == a* ]] && echo {}{1,2} || touch lost", ":::", "a b", "c", code=6)
    assert answer.out == "a b1 a b2\n" and "its files were discarded" in answer.err
    Path("in").write_text("input")
    new.run(*run, "--send", "{}", "--return", "{}.out", "cat {} &> {}.out", ":::", "in")
    assert Path("in.out").read_text() == "input"
    assert "needs zlb 0.4.0" in new.run(*run, "--env", "K=1", "echo $K", ":::", "a", code=6).err
    new.environment["PROJECT"] = "it's mine"
    answer = new.run(*run, "touch scratch; echo $PROJECT {}", ":::", "a")
    assert answer.out == "it's mine a\n" and "its files were discarded" in answer.err
    assert "exit code 3" in new.run(*run, "echo; exit {}", ":::", "3", code=6).err


def test_an_old_checkpoint_finishes_in_sh_unless_its_command_has_changed(old_and_new):
    old, new = old_and_new
    run = "run", "-k", "--checkpoint", "run.db"
    old.run(*run, "echo $0", ":::", "a")
    assert new.run(*run, "echo $0", ":::", "a", "b").out == "sh a\nsh b\n"
    assert new.run(*run, "echo $0", ":::", "b", "c").out == "sh b\nsh c\n"
    assert new.run(*run, "--if-changed", "restart", "echo $0 new", ":::", "a").out == "bash new a\n"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("ours", "theirs"),
    pair_releases((CURRENT, PREVIOUS), (PREVIOUS, CURRENT), (CURRENT, RELEASE_0_4), (RELEASE_0_4, CURRENT)),
)
def test_recent_releases_share_files_directories_and_checkpoints(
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


@pytest.mark.parametrize(("ours", "theirs"), pair_releases((CURRENT, RELEASE_0_6), (RELEASE_0_6, CURRENT)))
def test_files_stay_in_the_store_under_the_name_that_both_releases_know(
    tmp_path_factory, tmp_path, monkeypatch, ours, theirs
):
    monkeypatch.chdir(tmp_path)
    sizes = {"small": 5000, "batched": 300_000, "large": 2_000_000}
    for name, size in sizes.items():
        Path(name).write_bytes(bytes(size))
    with open_releases(tmp_path_factory) as releases:
        server = releases.install(theirs, "desk")
        server.environment["ZLB_STORE_DIR"] = str(tmp_path / "store")
        run = "run", "--peer", server.serve("peer").endpoint, "--send", "{}"
        releases.install(ours, "desk").run(*run, "wc -c", ":::", *sizes)
        expected = {sha256(bytes(size)).hexdigest() for size in sizes.values()}
        wait_until(lambda: expected <= {path.name for path in tmp_path.glob("store/*/space-*/*")})


@pytest.mark.nightly
def test_a_peer_before_includes_gets_only_projects_without_outside_parts(
    tmp_path_factory, tmp_path, monkeypatch
):
    (tmp_path / "study/.git").mkdir(parents=True)
    (tmp_path / "study/.git/HEAD").touch()
    (tmp_path / "raw").mkdir()
    monkeypatch.chdir(tmp_path / "study")
    with open_releases(tmp_path_factory) as releases:
        peer = releases.install(RELEASE_0_6, "desk").serve("peer")
        submitter = releases.install(CURRENT, "desk")
        words = "run", "--project", "--peer", peer.endpoint, "--include"
        assert submitter.run(*words, ".git", "ls", ":::", ".git").out == "HEAD\n"
        assert "needs zlb 0.7.0" in submitter.run(*words, "../raw", "ls", ":::", ".", code=6).err


@pytest.mark.nightly
def test_a_peer_before_projects_gets_none(tmp_path_factory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with open_releases(tmp_path_factory) as releases:
        peer = releases.install(RELEASE_0_5, "desk").serve("peer")
        words = "run", "--project", "--peer", peer.endpoint, "echo", ":::", "a"
        answer = releases.install(CURRENT, "desk").run(*words, code=6)
    assert "a project needs zlb 0.6.0" in answer.err


@pytest.mark.parametrize("release", [RELEASE_0_3, RELEASE_0_6])
@pytest.mark.sampled(2)
def test_an_old_peer_takes_an_item_whose_outside_path_it_has(
    release, tmp_path_factory, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("data").write_text("shared")
    with open_releases(tmp_path_factory) as releases:
        old, new = releases.install(release, "desk"), releases.install(CURRENT, "desk")
        peer = old.serve("peer").endpoint
        answer = new.run("run", "--peer", peer, "--workdir", "...", "cat", ":::", str(tmp_path / "data"))
    assert answer.out == "shared" and "this machine" not in answer.err
