import pytest

from tests.support.offline_grid import OfflineGrid


@pytest.fixture
def offline(tmp_path, monkeypatch):
    return OfflineGrid(tmp_path, monkeypatch)
