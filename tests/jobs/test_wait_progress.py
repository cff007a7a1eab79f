"""The progress bar of `zlb wait`."""

from msgspec.structs import replace

from zlb.cli.commands.collect import find_shown_progress
from zlb.core.job_phase import Failed
from zlb.jobs.recorder import describe_new_job
from zlb.protocols.jobs.life import JobControl, find_current


def test_the_bar_of_a_retried_job_does_not_end_with_the_previous_round():
    failed = describe_new_job("commands", "false").in_phase(Failed(""))
    failed = replace(failed, progress=replace(failed.progress, state="complete"))
    retried = find_current(failed, JobControl(retries=1), has_runner=False, has_room=True)
    assert find_shown_progress(retried).state == "running"
    assert find_shown_progress(failed).state == "complete"
