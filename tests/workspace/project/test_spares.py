"""The spares of an item that has consumed an outside file: where they lie, when they go, and how users find them."""

import errno
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import DEFAULT, Mock

import pytest

import zlb
from tests.support.deliveries import deliver, pack, refuse, shell
from tests.support.project_trees import write_files
from tests.support.skips import require_command
from zlb.calls.client.call_queue import CallQueue
from zlb.calls.shared import Shared
from zlb.drivers.system import owners
from zlb.jobs.submitter.spare_release import SpareRelease
from zlb.maps.input_reader import MapInput
from zlb.protocols.calls.attempts import MACHINE_LEFT
from zlb.workspace.change_rows import describe_file, mark_moved_in
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.moved_in import completion, hidden_places, named_spares, remains, spares
from zlb.workspace.moved_in.hidden_places import HiddenPlaces, describe_home
from zlb.workspace.moved_in.remains import SpareTrail
from zlb.workspace.moved_in.watch import MoveWatch, Naming
from zlb.workspace.undo.recorder import Recorder

CONVERT = "sed s/1/22/ ../inbox/a.csv > b.csv; rm ../inbox/a.csv"


@pytest.fixture
def top(project):
    write_files({"../inbox/a.csv": "1"})
    (project.parent / "tree").mkdir()
    return project.parent


def run_item(top, line=CONVERT, tag="run", more=(), is_detached=False, places=None):
    """Return its rows and its warnings."""
    watch = MoveWatch(str(top))
    watch.begin(str(top / "tree"), 0, tag)
    for path in (top / "inbox/a.csv", *more):
        watch.add(str(path), Naming.OWN)
    shell(line, top / "tree")
    output = top / "tree/b.csv"
    moves = spares.ItemMoves(watch, {"b.csv": output.stat()}, is_detached, places)
    marks = moves.mark_outputs({"b.csv"}, leaves_spares=True, store=str(top / "store"))
    rows = [describe_file("b.csv", str(output), output.stat(), Writing.UNKNOWN)]
    mark_moved_in(rows, marks, moves.second_spares)
    return rows, [*moves.warnings, *moves.unused_places.values()]


def test_numbered_files_lie_beside_the_original_until_the_delivery(top):
    rows, warnings = run_item(top)
    (spare,) = top.glob("inbox/.zlb-kept-run-*")
    assert (sorted(os.listdir(spare)), warnings) == (["1", "index"], [])
    assert not spare.stat().st_mode & 0o077
    assert json.loads((spare / "index").read_text())["files"] == {"1": "b.csv"}
    assert (spare / "1").read_text() == (top / "store" / spare.name / "b.csv").read_text() == "22"
    deliver(pack(rows))
    assert not list(top.rglob(".zlb-kept-*"))


def test_each_disk_gets_a_spare(top, memory_path):
    (other := memory_path / "c").write_text("3")
    run_item(top, f"{CONVERT} {other}", more=[other])
    disks = {top.stat().st_dev, memory_path.stat().st_dev}
    assert len(os.listdir(top / "inbox") + os.listdir(memory_path)) == len(disks)


def test_an_older_submitter_gets_no_spare_that_it_would_leave(top):
    run_item(top, tag="")
    assert [spare.parent.name for spare in top.rglob(".zlb-kept-*")] == ["store"]


@pytest.mark.parametrize(
    ("line", "is_same_disk", "has_store", "is_beside"),
    [
        ("head -c 2M /dev/zero > b.csv; rm ../inbox/a.csv", False, True, True),
        ("head -c 4M /dev/zero > b.csv; rm ../inbox/a.csv", False, True, False),
        ("head -c 4M /dev/zero > b.csv; rm ../inbox/a.csv", True, True, True),
        ("head -c 4M /dev/zero > b.csv; rm ../inbox/a.csv", False, False, True),
        ("mv ../inbox/a.csv b.csv; rmdir ../inbox", False, True, True),
    ],
)
def test_a_second_spare_takes_little_more_space_than_its_item_has_freed(
    line, is_same_disk, has_store, is_beside, top, monkeypatch
):
    shell("head -c 2M /dev/zero > ../inbox/a.csv")
    monkeypatch.setattr(spares, "_is_same_disk", lambda *_: is_same_disk)
    if not has_store:
        (top / "store").touch()
    _, warnings = run_item(top, line)
    assert any(top.rglob(".zlb-kept-*/index")) == is_beside
    assert any(top.glob("store/.zlb-kept-*/b.csv")) == has_store
    assert ["are larger" in warning for warning in warnings] == [True] * (not is_beside)


def test_without_a_store_a_detached_items_large_spare_goes_to_the_state_directory(top, monkeypatch):
    monkeypatch.setattr(spares, "_is_same_disk", lambda *_: False)
    monkeypatch.setattr(spares, "default_state_dir", lambda: top / "state")
    (top / "store").touch()
    run_item(top, "head -c 2M /dev/zero > b.csv; rm ../inbox/a.csv", is_detached=True)
    assert [spare.parent.name for spare in top.rglob(".zlb-kept-*")] == ["state"]


def test_a_calls_result_waits_until_its_peer_has_removed_the_spare(top, monkeypatch):
    calls = Mock()
    monkeypatch.setattr("zlb.calls.runners.machine_calls.MachineCalls", Mock(return_value=calls))
    spent = completion.SpentSpares({"/other-account/.zlb-kept-run-1"}, "lab1", str(top), [], Mock())
    SpareRelease(lambda: ["tcp://lab1:7401"], top).release_at_once(spent)
    calls.submit.return_value.result.assert_called_once()


def test_a_full_shared_disk_causes_a_warning_that_names_the_store(top, monkeypatch):
    monkeypatch.setattr(spares, "keep_numbered", refuse(errno.ENOSPC))
    _, (warning,) = run_item(top)
    (spare,) = top.rglob(".zlb-kept-*")
    assert str(spare) in warning and "No space" in warning


@pytest.mark.parametrize("line", [CONVERT, "mv ../inbox/a.csv b.csv"])
@pytest.mark.parametrize("flush", [(completion, "sync_outputs"), (Recorder, "flush")])
def test_a_spare_stays_unless_the_file_and_its_record_are_flushed(line, flush, top, monkeypatch, caplog):
    rows, _ = run_item(top, line)
    monkeypatch.setattr(*flush, refuse(errno.EIO))
    deliver(pack(rows))
    assert Path("b.csv").exists() and os.listdir(top / "inbox") and "cannot flush" in caplog.text


@pytest.mark.parametrize("folders_max", [0, 10])
def test_the_hint_finds_all_spares_of_the_run_and_no_others(folders_max, top, monkeypatch, caplog):
    monkeypatch.setattr(remains, "LISTED_FOLDERS_MAX", folders_max)
    write_files({"../it's/one/a": "", "../it's/two/a": ""})
    trail = SpareTrail("run")
    trail.add_input(f"{top}/it's/*/a")
    shutil.rmtree(top / "it's/two")
    own = top / "it's/.zlb-kept-run-1", top / "it's/one/a.zlb-kept-run-2"
    for spare in (*own, top / "it's/.zlb-kept-other-1"):
        spare.mkdir()
    trail.report()
    found = subprocess.getoutput(caplog.messages[0].partition("store: ")[2])
    assert set(map(Path, found.splitlines())) == set(own)


@pytest.mark.parametrize("may_still_run", [False, True])
def test_without_spares_there_is_a_hint_only_if_items_may_still_run(may_still_run, top, caplog):
    SpareTrail().report(may_still_run)
    SpareTrail("run", [str(top)]).report(may_still_run)
    assert len(caplog.messages) == may_still_run


def test_calls_give_the_hint_after_a_machine_has_left(caplog):
    queue = CallQueue(Mock(), None, spare_trail=SpareTrail("run"))
    queue.is_remote = True
    queue.attempts.add(Mock(), Mock(outcome=MACHINE_LEFT), is_repeated=False)
    queue.shutdown(wait=True, cancel_waiting=False)
    assert "*.zlb-kept-run-*" in caplog.text


def test_a_spare_on_the_own_disk_of_an_engines_worker_is_named(top, caplog, monkeypatch):
    monkeypatch.setattr("zlb.calls.runners.machine_calls.MachineCalls", Mock(side_effect=AssertionError))
    spent = completion.SpentSpares({"/scratch/.zlb-kept-run-1"}, "node7", str(top), [], Mock())
    SpareRelease(tuple, top).release_at_once(spent)
    assert "node7" in caplog.text and "/scratch/.zlb-kept-run-1" in caplog.text


def test_an_input_inside_a_spare_causes_a_warning(top, caplog):
    SpareTrail().add_input(f"{top}/inbox/.zlb-kept-run-1/index")
    assert "undelivered files" in caplog.text


def test_links_and_directories_are_only_in_the_index(top):
    (top / "link").symlink_to("inbox")
    spares.keep_numbered(str(top / "tree"), {"link": str(top / "link"), "d": str(top / "inbox")})
    index = json.loads((top / "tree/index").read_text())
    assert (index["files"], index["links"], index["directories"]) == ({}, {"link": "inbox"}, ["d"])


MADE = "mkdir -m 700 .zlb-spares"
IN_HOME = "mkdir -m 700 -p .local/share"


def locate_spare(top):
    (index,) = top.rglob(".zlb-kept-*/index")
    return str(index.parent.parent.relative_to(top))


@pytest.mark.parametrize(
    ("line", "place", "reason"),
    [
        (f"{MADE}; {IN_HOME}", ".zlb-spares", ""),
        ("mkdir -m 1777 .zlb-spares", ".zlb-spares", ""),
        (IN_HOME, ".local/share", ""),
        ("mkdir .local", "inbox", ""),
        ("mkdir -p data/share; ln -s data .local", "inbox", ""),
        ("mkdir -m 770 .zlb-spares", "inbox", "other accounts"),
        (f"mkdir -m 707 .zlb-spares; {IN_HOME}", ".local/share", "other accounts"),
        ("mkdir -m 700 data; ln -s data .zlb-spares", "inbox", "a link"),
    ],
)
def test_a_spare_goes_to_a_safe_hidden_place_where_hints_find_it(
    line, place, reason, top, monkeypatch, caplog
):
    monkeypatch.setenv("HOME", str(top))
    shell(line, top)
    rows, warnings = run_item(top, places=HiddenPlaces([], *describe_home()))
    assert locate_spare(top) == place
    assert [reason in warning for warning in warnings] == [True] * bool(reason)
    SpareTrail("run", [str(top / "inbox")]).report()
    found = Path(subprocess.getoutput(caplog.messages[0].partition("store: ")[2]))
    assert (found / "1").read_text() == "22" and not found.stat().st_mode & 0o077
    deliver(pack(rows))
    assert not list(top.rglob(".zlb-kept-*"))


@pytest.mark.parametrize(
    "obstacle", ["old submitter", "peer's home", "other home", "included", "mount", "quota"]
)
def test_a_spare_stays_beside_its_file_if_a_hidden_place_would_lose_it(obstacle, top, monkeypatch):
    home = top / "tree" if obstacle == "other home" else top
    monkeypatch.setenv("HOME", str(home))
    shell(IN_HOME, home)
    places = HiddenPlaces([], *describe_home())
    match obstacle:
        case "old submitter":
            places = None
        case "peer's home":
            places = places._replace(inode=places.inode + 1)
        case "included":
            places.project_paths.append(str(top / ".local"))
        case "mount":
            monkeypatch.setattr(hidden_places, "is_mount_point", str(top / ".local").__eq__)
        case "quota":
            layout = Mock(wraps=spares.keep_numbered, side_effect=[OSError(errno.EDQUOT, "quota"), DEFAULT])
            monkeypatch.setattr(spares, "keep_numbered", layout)
    run_item(top, places=places)
    assert locate_spare(top) == "inbox"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(
    ("of_place", "of_inbox", "place"),
    [(0, 7, ".zlb-spares"), (7, 7, ".zlb-spares"), (7, 0, "inbox"), (owners.NOBODY, owners.NOBODY, "inbox")],
)
def test_a_strangers_place_gets_no_spare(of_place, of_inbox, place, top):
    shell(f"{MADE}; chown {of_place} .zlb-spares; chown {of_inbox} inbox", top)
    run_item(top, places=HiddenPlaces([], "", 0))
    assert locate_spare(top) == place


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.slow
def test_nobody_tells_its_own_files_from_those_of_unmapped_accounts(top):
    as_nobody = "unshare", f"--map-user={owners.NOBODY}"
    require_command(*as_nobody, "true")
    os.chown(top / "inbox", 7, 7)
    code = f"from {owners.__name__} import is_own; print(is_own('../tree'), is_own('../inbox'))"
    assert subprocess.check_output([*as_nobody, sys.executable, "-c", code]) == b"True False\n"


@pytest.mark.parametrize(
    "wrap", [str, Path, lambda path: (1, path), lambda path: {"in": [path, "x" * 10**6]}]
)
def test_a_spare_among_a_maps_items_is_named_with_a_remedy_that_works(wrap, top, caplog, monkeypatch):
    monkeypatch.setattr(hidden_places, "is_mount_point", str(top).__eq__)
    (spare := top / "inbox/.zlb-kept-run-1").mkdir()
    MapInput(([wrap(f"{spare}/1")],), "work", None).read(1)
    shell(caplog.messages[0].partition("run: ")[2])
    run_item(top, places=HiddenPlaces([], "", 0))
    assert locate_spare(top) == ".zlb-spares"


@pytest.mark.parametrize("name", [".zlb-kept-run-1", "data"])
@pytest.mark.parametrize("depth", [0, 1, 2])
def test_rows_with_a_handle_are_inspected_only_if_one_names_a_spare(name, depth, monkeypatch):
    monkeypatch.setattr("zlb.maps.input_reader.warn_of_spares", inspect := Mock())
    item = f"/inbox/{name}/1"
    for _ in range(depth):
        item = Shared(1), item
    MapInput(([Shared(1)], [item]), "work", None).read(1)
    assert inspect.called == (name != "data")


def test_patterns_and_the_files_of_failed_items_cause_no_warning(top, caplog):
    values = ["find -not -path '*/.zlb-kept-*'", "/inbox/a.zlb-kept-run-1/a"]
    values.append(values)
    named_spares.warn_of_spares(values)
    assert not caplog.text


@pytest.mark.slow
def test_a_spare_among_a_calls_arguments_is_named_unless_the_call_removes_it(top, caplog):
    with zlb.Grid(1) as grid:
        grid.submit(shutil.rmtree, ".zlb-kept-run-1", True).result()
        assert not caplog.text
        grid.submit(dict, name=".zlb-kept-run-1").result()
    assert "mkdir" in caplog.text


def test_the_hint_for_remote_calls_searches_the_home(top, monkeypatch, caplog):
    monkeypatch.setenv("HOME", str(top))
    shell(IN_HOME, top)
    SpareTrail("run").report_calls(is_remote=True)
    assert f"find DIRECTORY {top}/.local/share -name" in caplog.text
