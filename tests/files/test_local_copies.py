"""`fetch`: a file travels once to each machine, until it changes."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

from zlb.files import FileClient, fetch, local_copies, transfers

pytestmark = pytest.mark.slow


def put(address: str, name: str, data: bytes) -> str:
    with FileClient(address) as client, client.open(name, "wb") as file:
        file.write(data)
    return f"{address}/{name}"


def test_many_ask_and_one_copies(files_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = os.urandom(3 << 20)
    address = put(files_address, "words.txt", data)
    download = Mock(wraps=local_copies.download)
    monkeypatch.setattr(local_copies, "download", download)
    with ThreadPoolExecutor(4) as pool:
        (copy,) = set(pool.map(lambda _: fetch(address, tmp_path), range(4)))
    assert copy.read_bytes() == data
    assert copy.name == "words.txt"
    assert download.call_count == 1


def test_copy_is_flushed(files_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    address = put(files_address, "f", b"data")
    flushed = []
    monkeypatch.setattr(transfers, "sync_path", lambda path: flushed.append(path.read_bytes()))
    fetch(address, tmp_path)
    assert flushed == [b"data"]


def test_changed_file_is_copied_again(files_address: str, tmp_path: Path) -> None:
    old = fetch(put(files_address, "f", b"old"), tmp_path)
    assert fetch(put(files_address, "f", b"newer"), tmp_path).read_bytes() == b"newer"
    assert old.read_bytes() == b"old"  # whoever reads it reads on


def test_copies_that_were_not_used_for_longest_go_first(files_address: str, tmp_path: Path) -> None:
    addresses = [put(files_address, name, bytes(1000)) for name in "abc"]
    first, second = (fetch(address, tmp_path, 2500) for address in addresses[:2])
    fetch(addresses[0], tmp_path, 2500)
    third = fetch(addresses[2], tmp_path, 2500)
    assert [copy.exists() for copy in (first, second, third)] == [True, False, True]


def test_missing_file_leaves_nothing(files_address: str, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match=f"{files_address}/nowhere"):
        fetch(f"{files_address}/nowhere", tmp_path)
    assert not list(tmp_path.iterdir())
