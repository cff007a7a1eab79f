"""The first row of the table of outside paths that applies decides."""

import pytest

from zlb.workspace.outside_paths import PathClassifier, PathKind


@pytest.mark.parametrize(
    ("name", "is_read_by_script", "kind"),
    [
        (".settings", True, PathKind.HIDDEN),
        (".settings", False, PathKind.DATA),
        (".own", True, PathKind.DECLARED),
        ("settings", True, PathKind.DATA),
    ],
)
def test_a_hidden_entry_is_the_peers_only_if_a_script_reads_it(
    name, is_read_by_script, kind, tmp_path, monkeypatch
):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / name).touch()
    paths = PathClassifier(None, [str(tmp_path / ".own")])
    assert paths.classify(str(tmp_path / name), "", is_read_by_script) is kind
