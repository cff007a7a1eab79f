"""Finishes a checkpoint of release 0.3.0 in sh, in which it was begun. bash's `echo` prints differently."""

import logging
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from zlb.commands.submitter.plan import SHELL_PART, CommandPlan
from zlb.maps.checkpoint.code_versions import CurrentCode
from zlb.maps.checkpoint.map_keys import MapCode
from zlb.maps.checkpoint.store import CheckpointDatabase

log = logging.getLogger("zlb")


def keep_shell(plan: CommandPlan, checkpoint: Path, describe_code: Callable[[], MapCode]) -> None:
    """Set the plan's shell if it continues such a run. Raise `ZlbError`."""
    if plan.shell or plan.command.words:
        return
    with closing(CheckpointDatabase(checkpoint, is_read_only=True)) as store:
        versions = [version for version in store.versions if version.is_from_format_1]
    if not versions:
        return
    code = CurrentCode(describe_code().parts | {SHELL_PART: "sh"}, None, checkpoint)
    if any(map(code.continues, versions)):
        log.warning("commands run in sh instead of bash, because zlb 0.3.0 has begun %s", checkpoint)
        plan.shell = "sh"
