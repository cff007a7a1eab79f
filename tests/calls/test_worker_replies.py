"""What a pool reads from its worker, for each route of a batch's results."""

import errno
import io
from pathlib import Path

import pytest

from zlb.calls.exchange.messages import HAS_OUTPUTS, IN_FILE, INTERRUPTED, REPLY, STORE_FAILED, result_path
from zlb.calls.packing.pickled_calls import unpack_results
from zlb.calls.worker import replies
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.directory.call_files import OutputFile

LARGE = b"L" * BUFFER_BYTES_MIN


class PoolPipe(io.BytesIO):
    def wait_until_output_is_read(self):
        pass


def send(directory, output=b"", uses_files=True, is_confined=False, **fields):
    """Return the reply's flags and size, the data in the pipe, and that in the result's file or else None."""
    results = replies.BatchResults()
    for name, value in fields.items():
        setattr(results, name, value)
    if output:
        (directory / "output").write_bytes(output)
        results.outputs = [OutputFile(str(directory / "output"), len(output), ("output",))]
    pipe = PoolPipe()
    scratch = str(directory / "scratch")
    sender = replies.ReplySender(pipe, scratch, uses_files, is_confined)
    sender.send(sender.build(sender.choose_route(results), results, 1), 0, None)
    _, flags, _, size, _, _, traceback_size = REPLY.unpack_from(pipe.getvalue())
    file = Path(result_path(scratch, 1))
    stored = file.read_bytes() if file.exists() else None
    return flags, size, pipe.getvalue()[REPLY.size + traceback_size :], stored


@pytest.mark.parametrize("is_confined", [False, True])
@pytest.mark.parametrize(
    ("batch", "expected_flags"),
    [
        ({"packed": LARGE[1:]}, 0),
        ({"packed": LARGE, "uses_files": False}, 0),
        ({"packed": b"value", "output": b"text"}, 0),
        ({"packed": LARGE}, IN_FILE),
        ({"packed": b"value", "buffers": [LARGE]}, IN_FILE),
        ({"packed": b"value", "output": LARGE}, IN_FILE | HAS_OUTPUTS),
        ({"packed": b"value", "output": b"text", "buffers": [LARGE]}, IN_FILE | HAS_OUTPUTS),
        ({"packed": b"value", "output": b"text", "errors": {0: (b"", "why")}}, IN_FILE | HAS_OUTPUTS),
        ({"packed": b"value", "output": b"text", "flags": INTERRUPTED}, IN_FILE | HAS_OUTPUTS | INTERRUPTED),
    ],
)
def test_all_data_is_where_the_flags_say(tmp_path, batch, expected_flags, is_confined):
    flags, size, piped, stored = send(tmp_path, is_confined=is_confined, **batch)
    assert flags == expected_flags
    if flags & IN_FILE and not is_confined:
        assert not piped
        data = stored
    else:
        assert stored is None
        data = piped
    assert len(data) == size
    for part in batch["packed"], batch.get("output", b""), *batch.get("buffers", ()):
        assert part in data


@pytest.fixture
def full_disk(monkeypatch):
    def fail(file, part):
        raise OSError(errno.ENOSPC, "No space left")

    monkeypatch.setattr(replies, "write_reserved", fail)


def test_result_that_does_not_fit_the_disk_becomes_an_error_and_leaves_no_file(tmp_path, full_disk):
    flags, size, piped, _ = send(tmp_path, packed=LARGE)
    assert (flags, size) == (STORE_FAILED, len(piped))
    _, errors = unpack_results(piped)
    assert errors[-1].errno == errno.ENOSPC
    assert not list(tmp_path.iterdir())


def test_large_result_of_a_confined_worker_needs_no_disk(tmp_path, full_disk):
    _, _, piped, _ = send(tmp_path, packed=LARGE, is_confined=True)
    assert LARGE in piped
