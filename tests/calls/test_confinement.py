"""The peer's side of the sandbox, without a network: whom it confines, and what it accepts from them."""

import pickle
import subprocess
import sys
import time
from contextlib import closing
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.sim_harness.call_hosts import CheckedHost
from tests.support.sandboxed_peer import needs_sandbox
from zlb.calls.exchange import messages
from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.calls.host.hosted_sessions import HostedSessions, HostResources
from zlb.calls.packing.call_batch import NO_PROGRAM, Batch
from zlb.calls.packing.pickled_calls import PackedArguments, pack_function
from zlb.calls.pool.confinement import Confinement
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.drivers.system.sandbox.bubblewrap import Sandbox
from zlb.membership.signing_key import own_key
from zlb.protocols.calls.host.driver import UpdateBlobs
from zlb.store.blobs import Blob
from zlb.wire.call_batches import Died
from zlb.wire.call_messages import BlobNearby, BlobPiece, RunOpen

pytestmark = needs_sandbox
DEADLINE_S = 60


@pytest.fixture
def confinement():
    return Confinement(Sandbox())


@pytest.mark.slow
def test_only_other_keys_are_confined_and_only_with_a_valid_signature(confinement, tmp_path):
    own, friend, stranger = (own_key(tmp_path / name) for name in "abc")
    owners = FunctionOwners([tmp_path / "a"], [friend.fingerprint], confinement=confinement)
    assert [owners.find_confinement(key.public) for key in (own, friend, stranger)] == [
        None,
        None,
        confinement,
    ]
    request = RunOpen(bytes(16), stranger.public, PYTHON, stranger.sign(b"opening"))
    assert owners.check_opening(request, b"opening") == ""
    assert "--functions-from" in FunctionOwners().check_opening(request, b"opening")
    forged = RunOpen(bytes(16), friend.public, PYTHON, request.signature)
    assert owners.check_opening(forged, b"opening") == "the signature is wrong"
    assert "outside its sandbox" in owners.explain_refusal(stranger.public)


@pytest.mark.slow
def test_a_confined_run_gets_no_blobs_of_others_and_cannot_write_beyond_its_own(confinement):
    reports = []
    peer = Mock(calls=CheckedHost(), on_call_reports=lambda now, new: reports.extend(new))
    peer.calls.on_message(0, "s", RunOpen(bytes(16), b"stranger", PYTHON, b""))
    resources = HostResources(FunctionOwners(confinement=confinement))
    sessions = HostedSessions(peer, Mock(), Mock(call=lambda step: step(0)), resources, Mock())
    assert resources.is_confined(b"stranger")
    (secret := Blob(bytes(1 << 20))).to_source()
    sessions.handle(UpdateBlobs(1, BlobNearby(1, secret.location)))
    sessions.handle(UpdateBlobs(1, BlobPiece(b"", 0, 2, 10, 0, memoryview(bytes(11)))))
    sessions.handle(UpdateBlobs(1, BlobPiece(b"", 0, 3, 10, 0, memoryview(bytes(10)))))
    assert list(resources.sessions[1].blobs) == [3]
    assert [stored.location for _, stored, _ in reports] == ["", "", ""]


@pytest.mark.slow
def test_a_confined_run_is_not_told_that_peers_share_a_machine():
    host = CheckedHost(is_confined=b"stranger".__eq__, machine=b"machine")
    for key, machine in (b"friend", b"machine"), (b"stranger", b""):
        [sent] = host.on_message(0, key.decode(), RunOpen(key, key, PYTHON, b""))
        assert sent.message.machine == machine
    assert [host.find_terms(session).key for session in (1, 2)] == [b"friend", b"stranger"]


@pytest.mark.slow
def test_the_disk_quota_bounds_the_sum_of_live_blobs(confinement):
    confinement.sandbox.limits = confinement.sandbox.limits._replace(disk=3 << 20)
    blobs = [confinement.create_blob(1 << 20) for _ in range(3)]
    with pytest.raises(OSError, match="limit of 3,145,728 bytes"):
        confinement.create_blob(1)
    blobs.pop()
    confinement.create_blob(1 << 20)


def test_blobs_leave_half_of_the_free_space(confinement, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=4 << 20))
    _blobs = [confinement.create_blob(1 << 20) for _ in range(2)]
    with pytest.raises(OSError, match="4,194,304 free bytes"):
        confinement.create_blob(1)


def run_in_pool(confinement, function):
    ends, group = SimpleQueue(), WorkerGroup(confinement=confinement)
    arguments = PackedArguments((), pickle.dumps(([()], {})), ())
    with closing(WorkerPool(1)) as pool:
        pool.submit(
            group, [Batch(NO_PROGRAM, pack_function(function), arguments, lambda _, end: ends.put(end))]
        )
        end = ends.get(timeout=DEADLINE_S)
        return SimpleNamespace(end=end, pids=pool.list_descendants())


@pytest.mark.slow
def test_polling_enforces_the_limit_on_processes_where_the_kernel_does_not(confinement, monkeypatch):
    def start_children():
        children = [subprocess.Popen(["sleep", "60"], start_new_session=True) for _ in range(5)]
        children[0].wait()

    start_worker = confinement.start_worker

    def start_and_lower_limit(*arguments):
        worker = start_worker(*arguments)
        confinement.sandbox.limits = confinement.sandbox.limits._replace(processes=5)
        return worker

    monkeypatch.setattr(confinement, "start_worker", start_and_lower_limit)
    assert "limit of 5 processes" in run_in_pool(confinement, start_children).end.how


@pytest.mark.slow
def test_scratch_files_count_as_memory(confinement, monkeypatch):
    def write():
        with open("large", "wb") as file:
            file.writelines(bytes(1 << 20) for _ in range(100))
        time.sleep(DEADLINE_S)

    enforce = confinement.enforce

    def lower_limit_and_enforce(now):
        confinement.sandbox.limits = confinement.sandbox.limits._replace(memory=90 << 20)
        return enforce(now)

    monkeypatch.setattr(confinement, "enforce", lower_limit_and_enforce)
    assert "bytes of memory" in run_in_pool(confinement, write).end.how


@pytest.mark.slow
@pytest.mark.parametrize("flags", [0, messages.IN_FILE])
def test_forged_times_and_unrequested_files_are_not_believed(confinement, flags):
    reply = messages.REPLY.pack(messages.ReplyKind.END, flags, (1 << 64) - 1, 1, 1, 0, 0) + b"x"

    def forge():
        sys._getframe(1).f_locals["self"]._parent.write(reply)
        time.sleep(DEADLINE_S)

    ran = run_in_pool(confinement, forge)
    if flags:
        assert isinstance(ran.end, Died) and "protocol" in ran.end.how
    else:
        assert ran.end.busy_ns < DEADLINE_S * 10**9
        assert len(ran.pids) == 3, "--idle-only must know the worker behind bwrap's two processes"
