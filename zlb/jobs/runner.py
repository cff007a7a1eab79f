"""The process that runs a detached job in its submitter's place: `python -m zlb.jobs.runner FOLDER [OPTION]`.

It waits for its turn (see `queue/`), replays the stored map without the items that have ended, and exits. It may be
killed at any time: the next runner goes on after the last commit.

With `--with-parent` it exits when its stdin closes, so that it ends with its peer.
With `--held` it first waits for a byte there, which its submitter sends once the job is stored.
With `--slots N` it starts a worker for a pool of that size at once, which the job uses if it runs locally.

Peers of other releases start this module too, so it keeps its name.
"""

# ruff: noqa: E402 - the early worker starts between the imports
import gc
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from zlb.calls.pool.worker_launch import COMMAND_MODULES, EarlyWorker

_early_workers: list[EarlyWorker] = []
"""Has at most one, until the first round takes it."""
if __name__ == "__main__" and "--slots" in sys.argv:  # before the imports below, so that the two overlap
    _preloaded = *COMMAND_MODULES, "zlb.workspace.directory.work_directory"
    _early_workers.append(EarlyWorker(int(sys.argv[-1]), _preloaded))

from zlb.core.humanize import clip
from zlb.core.job_phase import Waiting
from zlb.drivers.system.streams import take_stdin
from zlb.jobs.control import ENVIRONMENT, follow_order, start_runner
from zlb.jobs.folder import LOG, JobFolder
from zlb.jobs.keeper_room import measure_room
from zlb.jobs.queue.follower import StandingFollower
from zlb.jobs.queue.gate import Gate
from zlb.jobs.queue.scanner import PEER_STARTER
from zlb.jobs.queue.starter import name_starter
from zlb.jobs.recorder import record_detached
from zlb.jobs.stored.job_machines import Supervisor
from zlb.jobs.stored.pinned_inputs import DamagedInput
from zlb.jobs.stored.replay import MapWatch, Replay
from zlb.maps.journal import Journal
from zlb.maps.map_calls import MapCalls
from zlb.protocols.jobs.life import fail_job
from zlb.wire.call_messages import JOB_MOVED

CLAIM_S = 5.0
"""How long to wait for an earlier runner that is about to exit."""
LAST_COMMIT_S = 3.0
PARTNER_POLL_S = 0.2
FULL_DISK_S = 30
"""How long to wait after a write has found the disk full. Its items run again then."""

_has_committed = threading.Event()
_is_outdated = threading.Event()
_live_maps: list[MapCalls] = []
"""The map of the present round, while it runs."""


def run_job(folder: JobFolder) -> None:
    if folder.read_control().pair:
        threading.Thread(target=_exit_for_partner, args=[folder], daemon=True).start()
    while claimed := folder.claim(CLAIM_S):
        with claimed:
            if _await_turn(folder) and _run_rounds(folder):
                return
        # `zlb resume` has started no runner if it came just before this one gave up the job.
        if not (_is_wanted(folder) and folder.read_summary().phase == Waiting("runner")):
            return


def _await_turn(folder: JobFolder) -> bool:
    """Return False if the job needs no runner for now."""
    if not _is_wanted(folder):
        return False
    ticket = folder.read_record().ticket
    starter = PEER_STARTER if "--with-parent" in sys.argv else name_starter()
    return ticket is None or Gate(folder, ticket, starter).wait()


def _run_rounds(folder: JobFolder) -> bool:
    """Return False if the job was withdrawn: see `StandingFollower`."""
    try:
        while _is_wanted(folder):
            round_number = folder.read_control().retries
            with closing(StandingFollower(folder)) as follower:
                had_room = _run_round(folder, round_number, follower)
            if follower.has_withdrawn:
                return False
            if not had_room:
                _wait_for_room(folder)
            elif folder.read_control().retries == round_number:
                break
    except DamagedInput as error:  # one that all items need
        folder.change_control(partial(fail_job, why=clip(str(error))))
    finally:
        folder.leave_queue()
    return True


def _run_round(folder: JobFolder, round_number: int, follower: StandingFollower) -> bool:
    """Return False if the disk was full."""

    def watch(journal: Journal, calls: MapCalls, has_room: Callable[[], bool]) -> None:
        _live_maps.append(calls)
        record_detached(folder, journal, calls, has_room)
        follower.start(journal, calls)

    record = folder.read_record()
    supervisor = make_supervisor(folder, partial(_is_cancelled, folder), _is_outdated.set)
    if _early_workers:
        supervisor = supervisor._replace(early_worker=_early_workers.pop())
    has_standby = record.partner is not None
    watcher = MapWatch(partial(measure_room, folder.state_dir), watch, _has_committed.set, has_standby)
    replay = Replay(folder.path, record.store_format, record.first_summary, round_number, supervisor, watcher)
    had_room = replay.run()
    _live_maps.clear()
    return had_room


def make_supervisor(
    folder: JobFolder, is_cancelled: Callable[[], bool], on_replaced: Callable[[], None]
) -> Supervisor:
    return Supervisor(
        folder.state_dir,
        # The job's folder has the same name on its submitter.
        environment=(folder.path / ENVIRONMENT).relative_to(folder.state_dir).as_posix(),
        read_grant=lambda: folder.read_control().grant,
        is_cancelled=is_cancelled,
        follow_order=partial(follow_order, folder.state_dir),
        write_summary=folder.write_summary,
        on_replaced=on_replaced,
        on_moved=partial(folder.change_control, partial(fail_job, why=JOB_MOVED)),
    )


def _is_wanted(folder: JobFolder) -> bool:
    if not (folder.exists() and folder.read_control().leads):
        return False
    return folder.read_summary().is_open and not _is_cancelled(folder)


def _is_cancelled(folder: JobFolder) -> bool:
    return folder.read_control().wanted == "cancelled"


def _wait_for_room(folder: JobFolder) -> None:
    waited_s = 0
    while (waited_s < FULL_DISK_S or folder.is_disk_full()) and not _is_cancelled(folder):
        time.sleep(1)
        waited_s += 1


def _await_commit() -> None:
    for _ in range(2):  # the first commit may have begun before they arrived
        _has_committed.clear()
        if not _has_committed.wait(LAST_COMMIT_S):
            break


def _exit_with_parent(pipe: int) -> None:
    """Store the results that have arrived first: a peer that was drained exits right after its last ones."""
    os.read(pipe, 1)
    _await_commit()
    os._exit(0)


def _exit_for_partner(folder: JobFolder) -> None:
    """`JobRecorder` pauses the map meanwhile. An attempt that was stopped could leave half of a shared output."""

    def may_exit() -> bool:
        return folder.must_yield() and all(calls.is_drained for calls in list(_live_maps))

    while True:
        time.sleep(PARTNER_POLL_S)
        if may_exit():
            _await_commit()
            if may_exit():
                os._exit(0)


def _exit_after_upgrade(folder: JobFolder) -> None:
    """Leave the job to a runner with the new code. A peer or `zlb wait` starts one too, as after a crash."""
    _is_outdated.wait()
    _await_commit()
    try:
        if "--with-parent" not in sys.argv and os.path.exists(__file__):
            start_runner(folder)
    except OSError as error:
        logging.getLogger("zlb").warning("cannot start the next runner: %s", error)
    finally:
        os._exit(0)


def _await_job(folder: JobFolder) -> None:
    """Wait until the submitter has stored the job, or has died. This process may be older than the folder."""
    os.read(0, 1)
    if not folder.exists():
        sys.exit()
    os.chdir(folder.state_dir)
    with (folder.path / LOG).open("ab") as log:
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())


if __name__ == "__main__":
    gc.freeze()  # the modules stay, so no collection needs to look through them
    job_folder = JobFolder(Path(sys.argv[1]))
    if "--held" in sys.argv:
        _await_job(job_folder)
    if "--with-parent" in sys.argv:
        threading.Thread(target=_exit_with_parent, args=[take_stdin()], daemon=True).start()
    threading.Thread(target=_exit_after_upgrade, args=[job_folder], daemon=True).start()
    run_job(job_folder)
