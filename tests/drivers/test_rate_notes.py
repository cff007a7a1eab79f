"""What a peer learns about the sent kernels on its GPUs."""

import time
from unittest.mock import Mock

import pytest

from zlb.drivers.devices import rate_notes
from zlb.drivers.system.gpus import ASSIGNED_VARIABLE
from zlb.wire.status_messages import DeviceStatus


@pytest.mark.parametrize(
    ("state", "age_s", "is_shown"),
    [("hashing", 0, True), ("hashing", 60, False), ("failed", 60, True), ("failed", 3600, False)],
)
def test_a_rate_is_soon_forgotten_but_not_a_failure(monkeypatch, tmp_path, state, age_s, is_shown):
    monkeypatch.setenv(ASSIGNED_VARIABLE, "1")
    monkeypatch.setattr(rate_notes, "find_lock_directory", lambda: tmp_path)
    later = time.time() + age_s
    rate_notes.write_note("Fast", state, "puzzle", 5.0)
    monkeypatch.setattr(rate_notes, "time", Mock(time=lambda: later))
    status = DeviceStatus("cuda:1", "Fast", state, "puzzle", 5.0)
    assert rate_notes.read_notes(["0", "1"]) == [status] * is_shown
