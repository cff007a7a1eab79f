"""What a checkpoint cannot compare, load or open causes a warning or an error. No process runs."""

import pickle
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.program.submitter.digests import Cache
from zlb.calls.program.submitter.doubts import Doubt, Doubts
from zlb.core.errors import ZlbError
from zlb.jobs.stored.checkpoint_feed import CheckpointFeed
from zlb.maps.checkpoint import store, watched_sources
from zlb.maps.checkpoint.code_versions import CONTENTS, CodeVersion, CurrentCode, KeyForm
from zlb.maps.checkpoint.map_checkpoint import MapCheckpoint
from zlb.maps.checkpoint.map_keys import MapCode
from zlb.maps.checkpoint.stored_outputs import check_output, describe_output
from zlb.maps.checkpoint.stored_values import dump_result
from zlb.maps.older import checkpoint_1
from zlb.maps.older.digests import LegacyWalk


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    monkeypatch.setattr(store, "BUSY_S", 0)
    monkeypatch.setattr(store, "HAND_OVER_S", 0)


def look_up(row, key=None):
    checkpoint = MapCheckpoint("run.db", "error", MapCode({}, key=key))
    try:
        return checkpoint.find(0, [row])[0]
    finally:
        checkpoint.discard()


def store_with_legacy_key(row, value):
    salt = bytes.fromhex(CurrentCode({}, None, "run.db").parts[CONTENTS])
    digest = LegacyWalk.digest_row(row, Cache(), salt)
    with closing(store.CheckpointDatabase("run.db")) as results:
        old_tables = Mock(execute=lambda query: [(CONTENTS, salt)] if query.endswith("FROM code") else [])
        results.write_version(checkpoint_1.read_version(old_tables))
        results.use_version(1, KeyForm("0.3.0"))
        results.add([store.NewRow(0, digest.key + digest.order, dump_result(value, {}), ())], ())
        results.commit()


def test_result_whose_argument_an_old_release_could_not_compare_is_reused_with_a_warning(caplog):
    row = [{"rate": 1}.keys()]
    store_with_legacy_key(row, 7)
    assert look_up(row).value == 7
    assert "could not record all of their arguments (call 0 has a dict_keys)" in caplog.text


def test_call_runs_if_its_legacy_key_cannot_be_computed(monkeypatch):
    row = [{"rate": 1}.keys()]  # a number would have the same key in every release
    store_with_legacy_key(row, 7)
    with monkeypatch.context() as patch:
        patch.setattr(LegacyWalk, "digest_row", Mock(side_effect=RecursionError))
        assert look_up(row) is None
    assert look_up(row).value == 7


def test_key_that_cannot_be_compared_causes_a_warning(caplog):
    def name_missing_file(name):
        Path(name).touch()
        file = zlb.File(name)
        Path(name).unlink()
        return file

    assert look_up(["data"], key=name_missing_file) is None
    assert "cannot be compared (call 0: FileNotFoundError" in caplog.text


@pytest.mark.parametrize("is_read_only", [False, True])
def test_checkpoint_that_another_map_does_not_release_is_refused(is_read_only):
    with (
        closing(store.CheckpointDatabase("run.db")),
        pytest.raises(ZlbError, match="in use by another map of this program"),
    ):
        store.CheckpointDatabase("run.db", is_read_only)


def test_output_that_was_moved_before_it_was_recorded_matches_no_later_file():
    output = describe_output(".", "out")
    Path("out").touch()
    with pytest.raises(OSError, match="out has other contents now"):
        check_output(".", output, is_shared=False)


def test_source_with_a_syntax_error_counts_as_edited():
    Path("model.py").write_text("def train(")
    record = watched_sources.SourceRecord("content", "code", "model.py")
    assert watched_sources.find_edited_source(f"{watched_sources.SOURCE}absent_model", record) == "model.py"


def test_a_value_too_deep_to_inspect_triggers_warnings_for_other_variables(monkeypatch, caplog):
    model = type(sys)("deep_model")
    model.table = []
    for _ in range(sys.getrecursionlimit()):
        model.table = [model.table, abs]
    monkeypatch.setitem(sys.modules, "deep_model", model)
    doubts = Doubts(lambda: ["deep_model"], Mock(differing={}))
    doubts.add(("deep_model", "", "rate"), Doubt("rate", "the rate may differ"))
    assert "the rate may differ" not in caplog.messages
    doubts.note_pickle(pickle.dumps("table"))
    assert "the rate may differ" in caplog.messages


def test_export_that_cannot_begin_releases_the_checkpoint():
    with pytest.raises(ValueError, match="Expecting value"):
        CheckpointFeed("run.db", "r-222222", Mock(destination=Mock(version="[")), ())
    with closing(store.CheckpointDatabase("run.db")) as results:
        assert not results.counts


def test_export_without_the_programs_modules_says_how_to_add_the_results(caplog):
    receiver = Mock(load=lambda _: Unpacked([None], {0: ModuleNotFoundError()}))
    receiver.destination.version = CodeVersion(1, forms=[KeyForm("syntax")]).encode()
    with closing(CheckpointFeed("run.db", "r-222222", receiver, ())) as feed:
        assert feed.add(Mock(failed=()), Mock(), [Mock()]) is None
    assert "need your program's modules: zlb.Grid().job('r-222222').result() adds them" in caplog.text
