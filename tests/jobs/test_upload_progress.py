"""A long upload before detaching shows how far it is."""

import pytest

from zlb.calls.runners import upload_progress
from zlb.calls.runners.upload_progress import UploadProgress


@pytest.fixture(autouse=True)
def _without_quiet(monkeypatch):
    monkeypatch.setattr(upload_progress.log, "disabled", False)


def test_lines_come_only_while_a_long_upload_advances(monkeypatch, caplog):
    moments = [(0, 0), (60, 1), (64, 2), (65, 3), (79, 4), (80, 9), (200, 9)]
    monkeypatch.setattr(upload_progress, "monotonic", lambda: moments[0][0])
    progress = UploadProgress("it", lambda: moments[0][1])
    progress.expected_bytes = 8
    while moments:
        progress.show()
        del moments[0]
    assert caplog.messages == ["uploading it: 3 B of up to 8 B", "uploading it: 9 B so far"]
