"""Copies a new job from its keeper to its standby, so that the submitter uploads each byte once.

This happens before either folder becomes a job. So no standby ever lacks inputs, and one that is full or cannot reach
the keeper fails the submission, while the user is still there.
"""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgspec

from zlb.core.limits import MIRROR_CALL_DEPTH
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.jobs.folder import JobFolder, Partner
from zlb.jobs.keeper_room import require_room
from zlb.jobs.standby.partner_disk import list_inputs
from zlb.jobs.stored.file_names import INPUT_FILE, PIN_FILE
from zlb.jobs.stored.formats import KeptPin
from zlb.jobs.stored.pinned_inputs import PinWriter
from zlb.jobs.submitter.download import fetch_files
from zlb.jobs.submitter.keeper_link import KeeperLink
from zlb.membership.grid_target import find_grid_peers
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.wire.job_grant import JobGrant


def link_partner(
    folder: JobFolder, partner: Partner, permit: JobGrant, on_delay: Callable[[], None] | None = None
) -> KeeperLink:
    """Return a link whose calls have the submitter's rights. The two machines need not trust each other's keys."""
    from zlb.calls.runners.machine_calls import MachineCalls

    endpoints = find_grid_peers(folder.state_dir)
    calls = MachineCalls(partner.machine, endpoints, folder.state_dir, MIRROR_CALL_DEPTH, permit)
    return KeeperLink(calls, partner.state_dir, folder.job, on_delay)


def copy_inputs(state_dir: str, job: str, source: bytes) -> None:
    """The submitter's call on the standby, whose name is protocol. `source` has the keeper and the permit."""
    keeper, permit = msgspec.msgpack.decode(source, type=tuple[Partner, JobGrant])
    folder = JobFolder.locate(Path(state_dir), job)
    with (
        closing(link_partner(folder, keeper, permit)) as link,
        PinWriter(folder.path, permit.submitter) as pins,
    ):
        missing = _pin_cached(pins, link.call(list_inputs))
        require_room(folder, sum(file.size for file in missing))
        others = []
        for name, path in fetch_files(link, folder.path, missing).items():
            if pin := PIN_FILE.fullmatch(name):
                os.replace(path, folder.path / pin[1])
                pins.adopt(pin[1], bytes.fromhex(pin[2]))
            else:
                os.replace(path, folder.path / name)
                others.append(name)
        sync_outputs(os.fspath(folder.path), others)


def _pin_cached(pins: PinWriter, inputs: list[tuple[str, int]]) -> list[KeptPin]:
    """Return the files that this machine's store lacks. Small ones get no digest, so that many share a call."""
    missing = []
    for name, size in inputs:
        if not INPUT_FILE.fullmatch(name):
            raise OSError(f"{name!r} is not one of a job's files")
        file = KeptPin(name, size)
        if pin := PIN_FILE.fullmatch(name):
            digest = bytes.fromhex(pin[2])
            if pins.take_cached(pin[1], digest, size):
                continue
            if size >= BUFFER_BYTES_MIN:
                file.digest = digest
        missing.append(file)
    return missing
