"""What the commands can do to a job whose folder is on this machine, and how its runner is started."""

import logging
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import JobAction
from zlb.core.limits import GRANT_NS
from zlb.drivers.system.durable_files import replace_file, sync_folder
from zlb.drivers.system.process_trees import start_detached
from zlb.jobs.early_runner import make_runner_command
from zlb.jobs.folder import LOG, JobFolder, Partner, list_folders
from zlb.jobs.hung_runners import replacing_runner
from zlb.jobs.standby.tombstones import leave_tombstone
from zlb.membership.grid_membership import find_grid
from zlb.membership.signing_key import own_key
from zlb.protocols.jobs.life import JobControl, apply_action, explain_refusal
from zlb.protocols.jobs.standby import apply_order
from zlb.wire.call_messages import RunOrder
from zlb.wire.job_grant import MIRROR_SUFFIX, JobGrant
from zlb.wire.job_pair import CopyGrants, PairOrder

ENVIRONMENT = "environment"

log = logging.getLogger("zlb")


def store_environment(folder: JobFolder) -> None:
    """Keep this process's environment for the runners and the peer of this machine. Raise `OSError`."""
    replace_file(folder.path / ENVIRONMENT, SubmitterEnvironment.capture().encode(), 0o600)


def control_job(
    folder: JobFolder, action: JobAction, grant: JobGrant | None = None, order: PairOrder | None = None
) -> None:
    """Record a wish, which the job's process then follows. Raise `OSError`, or `ZlbError` if it makes no sense."""

    def check(control: JobControl) -> None:
        if why := explain_refusal(folder.read_summary(), control, action, grant):
            raise ZlbError(why, ExitCode.FAILED)

    def change(control: JobControl) -> JobControl:
        check(control)
        if control.pair is None:
            return apply_action(control, action, grant)
        stamped = order or PairOrder(time.time_ns())
        if action == "retry" and not (stamped.own and stamped.for_partner):
            why = f"{folder.job} has a standby, so only the machine that has submitted it can retry it"
            raise ZlbError(why, ExitCode.FAILED)
        return apply_order(control, action, stamped)

    if action == "forget":
        check(folder.read_control())
        forget_copy(folder)
    elif action == "retry" and folder.read_record().is_held:
        with replacing_runner(folder):
            folder.change_control(change)
    else:
        folder.change_control(change)
    if action == "retry" or (action == "resume" and not folder.has_runner()):
        folder.mark_starting()


def follow_order(state_dir: Path, order: RunOrder) -> None:
    """Record a wish that a peer has passed on to the job's own process."""
    try:
        control_job(JobFolder.locate(state_dir, order.job), order.action)
    except (OSError, ValueError, ZlbError) as error:
        log.warning("cannot %s %s, as another machine has asked: %s", order.action, order.job, error)


def sign_grant(folder: JobFolder, keeper_key: bytes) -> JobGrant:
    return _sign(folder, folder.job, keeper_key, _choose_expiry(folder))


def sign_pair(folder: JobFolder, holders: Sequence[Partner]) -> list[CopyGrants]:
    """The grants expire together, so that peers refuse neither machine: the lead may pass back and forth."""
    expires_wall_ns = _choose_expiry(folder)
    grants = []
    for holder in holders:
        run = _sign(folder, folder.job, holder.key, expires_wall_ns)
        mirror = _sign(folder, folder.job + MIRROR_SUFFIX, holder.key, expires_wall_ns)
        grants.append(CopyGrants(run, mirror))
    return grants


def _choose_expiry(folder: JobFolder) -> int:
    """Peers prefer the later expiry, and the clock may have been set back."""
    expires_wall_ns = time.time_ns() + GRANT_NS
    if earlier := folder.read_control().grant:
        return max(expires_wall_ns, earlier.expires_wall_ns + 1)
    return expires_wall_ns


def _sign(folder: JobFolder, subject: str, keeper_key: bytes, expires_wall_ns: int) -> JobGrant:
    key = own_key(folder.state_dir)
    grant = JobGrant(subject, key.public, keeper_key, expires_wall_ns)
    grid = find_grid(folder.state_dir)
    return replace(
        grant, signature=key.sign(grant.signed), certificate=grid.record.certificate if grid else None
    )


def refuse_while_granted(state_dir: Path) -> None:
    """Raise `ZlbError` if this machine has submitted or keeps a job whose grant would outlive its rights."""
    jobs = []
    for folder in list_folders(state_dir):
        with suppress(FileNotFoundError):  # it is being stored or deleted
            control = folder.read_control()
            may_run = control.holds_grant and folder.read_summary().is_open
            has_signed_pair = bool(folder.read_record().holders) and not control.is_released
            may_mirror = control.pair is not None or has_signed_pair
            if may_run or may_mirror:
                jobs.append(folder.job)
    if jobs:
        why = f"the invitation gives this machine fewer rights, but its detached jobs would keep them: {' '.join(jobs)}"
        advice = "End them first with zlb wait or zlb cancel, and use zlb forget on those with a standby"
        raise ZlbError(f"{why}. {advice}", ExitCode.FAILED)


def forget_copy(folder: JobFolder) -> None:
    """Delete this machine's folder of a job that has ended, and what the job has left in the user's directory."""
    if folder.is_collected_here():
        from zlb.jobs.submitter.collected import Collected

        # A damaged job can be forgotten too.
        with suppress(OSError, sqlite3.Error, ZlbError), closing(Collected(folder)) as collected:
            collected.remove_tokens()
            collected.report_spares()
    leave_tombstone(folder)
    folder.remove()
    with suppress(FileNotFoundError):  # only other machines have had jobs
        sync_folder(folder.path.parent)


def explain_revocation(folder: JobFolder) -> str:
    """Return why a submitter will never reach the job's keeper again; empty if it knows of no such reason."""
    grid = find_grid(folder.state_dir)
    grant = folder.read_control().grant
    if grid is None or grant is None:
        return ""
    if grid.is_revoked:
        return f"this machine was removed from the grid, so {folder.job} has stopped and cannot be collected"
    keys = [holder.key for holder in folder.read_record().holders] or [grant.keeper]
    if all(map(grid.make_keys().rules.is_signer_revoked, keys)):
        return f"the keeper of {folder.job} was removed from the grid: {advise_move(folder)}"
    return ""


def describe_lost_keeper(folder: JobFolder) -> str:
    record = folder.read_record()
    if record.keeper_state == "moving":
        return f"the move of {folder.job} was interrupted: repeat zlb retry {folder.job} --keeper NAME"
    if record.keeper_state == "dismissed":
        return f"{folder.job} has no keeper any more: {advise_move(folder)}"
    if revocation := explain_revocation(folder):
        return revocation
    if record.holders:
        hosts = " nor ".join(humanize.text(holder.host) for holder in record.holders)
        return (
            f"neither {hosts} answers for {folder.job}. The job goes on when either returns. "
            f"If both are lost for good, {advise_move(folder)}"
        )
    return (
        f"{humanize.text(record.first_summary.keeper)}, the keeper of {folder.job}, does not answer. The job goes on "
        f"when it returns, unless either machine was revoked. If it is lost for good, {advise_move(folder)}"
    )


def advise_move(folder: JobFolder) -> str:
    """Return what the submitter of a job without a keeper can do."""
    if folder.has_spare():
        return f"zlb retry {folder.job} --keeper NAME moves the job to that machine, which may be this one"
    return f"give the job up with zlb forget {folder.job}, and submit it again"


def start_child_runner(folder: JobFolder) -> subprocess.Popen[bytes]:
    """Start the runner of a detached job, which ends when the caller closes its stdin, or dies. Raise `OSError`."""
    return _start(folder, ["--with-parent"], subprocess.PIPE)


class ChildRunners:
    """The runners that a starter has started. A job whose runner crashes leaves the queue, so that it blocks none."""

    def __init__(self, ends_with_us: bool) -> None:
        self._ends_with_us = ends_with_us
        self._children: dict[subprocess.Popen[bytes], JobFolder] = {}

    def start(self, folder: JobFolder) -> None:
        """Raise `OSError` or `ZlbError`."""
        try:
            child = (
                start_child_runner(folder) if self._ends_with_us else _start(folder, [], subprocess.DEVNULL)
            )
        except OSError, ZlbError:
            folder.leave_queue()
            raise
        self._children[child] = folder

    def list_alive(self) -> set[str]:
        """Return the jobs whose runners have not exited, including those that are still loading. Raise `OSError`."""
        for child in [child for child in self._children if child.poll() is not None]:
            child.communicate()
            folder = self._children.pop(child)
            if child.returncode and not folder.has_runner():
                folder.leave_queue()
        return {folder.job for folder in self._children.values()}

    def end(self) -> None:
        """End those that end with this process, and wait for them."""
        for child in self._children:
            child.communicate()


def start_runner(folder: JobFolder) -> None:
    """Start a runner that outlives this process. It exits at once if the job has one. Raise `OSError`."""
    _reap(_start(folder, [], subprocess.DEVNULL))


def prepare_runner(folder: JobFolder) -> subprocess.Popen[bytes]:
    """Start a runner that loads its modules while the job is being stored. Pass it to `holding`. Raise `OSError`."""
    return _start(folder, ["--held"], subprocess.PIPE)


@contextmanager
def holding(runner: subprocess.Popen[bytes]) -> Iterator[None]:
    """Let a prepared runner begin after the block, or end it if the block raises."""
    assert runner.stdin is not None
    try:
        yield
    except BaseException:
        runner.kill()
        runner.communicate()
        raise
    # Closing alone is not enough, because the program may have forked meanwhile.
    with suppress(OSError), runner.stdin:  # if it has crashed, the job's status says that nothing runs it
        runner.stdin.write(b"\n")
    _reap(runner)


def _reap(runner: subprocess.Popen[bytes]) -> None:
    threading.Thread(target=runner.wait, name="zlb-reaper", daemon=True).start()


def _start(folder: JobFolder, options: list[str], stdin: int) -> subprocess.Popen[bytes]:
    python, inherited = _read_environment(folder)
    command = make_runner_command(python, folder, *options)
    folder.mark_starting()
    with (folder.path / LOG).open("ab") as output:
        return start_detached(
            command, stdin=stdin, stdout=output, stderr=output, cwd=folder.state_dir, **inherited
        )


def _read_environment(folder: JobFolder) -> tuple[str, dict[str, Any]]:
    """Return the runner's interpreter, and further arguments of `Popen`."""
    stored = SubmitterEnvironment.read(folder.path / ENVIRONMENT)
    if stored is None:  # another machine has submitted it, or it has format 1
        return sys.executable, {}
    if warning := stored.explain_missing(needs_zlb=True):
        from zlb.jobs.submitter.job_warnings import show_warnings

        show_warnings(folder.job, [warning])
        folder.add_warnings([warning])
        stored = stored.use_present_installation()
    elif not stored.has_supported_zlb():
        # Peers would refuse that runner. Only the workers use its interpreter.
        stored = stored.use_present_installation()
    return stored.find_python(), {"env": stored.list_variables(), "umask": stored.umask}
