"""`Grid.search(hash_on=...)` follows the rules of `--hash-on`."""

import pytest

import zlb
from zlb.drivers.devices import choice
from zlb.kernels.devices.description import DeviceInfo
from zlb.membership.grid_target import GridTarget
from zlb.search.hash_devices import place_hashing

GPU = DeviceInfo("cuda:0", "Fast 9000", True, 80, "CUDA 13.0")
PEERS = ("tcp://127.0.0.1:7001",)


@pytest.fixture
def here(monkeypatch, tmp_path):
    monkeypatch.setattr(choice, "list_devices", lambda: (GPU,))
    return GridTarget(tmp_path, 1)


def test_a_device_keeps_the_search_off_the_peers_that_zlb_finds(here):
    placed = place_hashing(here._replace(peers=PEERS, follows_grid=True), "md5", ["all"], False)
    assert placed.relocate() == here._replace(hash_on=((GPU,), True))


def test_only_the_default_asks_for_the_hint(here):
    assert place_hashing(here, "md5", [], False).gpu_option == 'hash_on="all"'
    assert place_hashing(here, "md5", ["cpu"], False) == here


@pytest.mark.parametrize(
    ("named", "kernel", "is_detached", "warning"),
    [
        (PEERS, "md5", False, "no effect on the peers"),
        ((), "md5", True, "no effect on the peers"),
        ((), "sleep", False, "kernel sleep runs on the CPU"),
    ],
)
def test_work_that_no_device_gets_is_announced(here, caplog, named, kernel, is_detached, warning):
    target = here._replace(peers=named, is_named=bool(named))
    assert place_hashing(target, kernel, ["gpu"], is_detached) == target
    assert warning in caplog.text


def test_an_engine_is_refused(here):
    with pytest.raises(ValueError, match="engine"):
        place_hashing(here._replace(engine=object()), "md5", ["gpu"], False)


@pytest.mark.parametrize(
    ("hash_on", "error", "text"),
    [
        ("gpus", ValueError, "unknown device 'gpus'"),
        (0, TypeError, "a string"),
        ("cuda:1", zlb.ZlbError, "no device"),
    ],
)
def test_bad_devices_are_refused(here, hash_on, error, text):
    with zlb.Grid() as grid, pytest.raises(error, match=text):
        grid.search("md5", range(9), difficulty=1, hash_on=hash_on)


@pytest.mark.slow
def test_a_kernel_keeps_a_parameter_of_that_name():
    @zlb.kernel
    def equals(n: int, hash_on: int) -> bool:
        return n == hash_on

    with zlb.Grid() as grid:
        assert [hit.n for hit in grid.search(equals, range(9), hash_on=7)] == [7]
