"""Released nodes act on these sentences, so rewording one would break mixed grids. New refusals get codes."""

import pytest

from zlb.core import disk_room, events
from zlb.protocols.balancing import failing_peers
from zlb.protocols.membership import certificate_authority
from zlb.protocols.tracker import admin
from zlb.wire import call_batches, call_messages, job_messages
from zlb.wire.job_messages import JobRefused, RefusalCode

SENTENCES = [
    (job_messages.NO_SUCH_JOB, "there is no such job"),
    (job_messages.JOB_FORGOTTEN, "the job was collected or forgotten"),
    (call_messages.FETCHING_PYTHON, "it is still fetching this version of Python"),
    (call_messages.JOB_MOVED, "the job has moved to another keeper"),
    (call_messages.TOO_MANY_RUNS, "it is serving too many programs"),
    (call_batches.INSTALLING, "it is installing the requirements"),
    (call_batches.REPLACED, "zlb was upgraded or changed on disk after this process started: restart it"),
    (disk_room.NO_ROOM, "its input files need"),
    (certificate_authority.NOT_OURS, "this invitation was not issued by this machine"),
    (certificate_authority.WITHDRAWN, "this invitation is withdrawn: ask for another one"),
    (
        certificate_authority.REMOVED,
        (
            "this machine was removed from the grid. If its owner wants it back: run zlb grid leave, "
            "rename curve.key and key.pem in the state directory here, and join with a new invitation"
        ),
    ),
    (events.CROWDED, "this link is spare, and others need the room"),
    (failing_peers.UNKNOWN_KERNEL, "no kernel is named"),
    (admin.NOT_REACHED, "the tracker that is to be added does not answer there"),
    (events.REMOVED, "was removed from the grid"),
    (events.DEMOTED, "has lost its role in the grid"),
]


@pytest.mark.parametrize(("present", "released"), SENTENCES)
def test_a_sentence_that_nodes_compare_is_unchanged(present, released):
    assert present == released


def test_a_refusal_has_its_code_or_else_that_of_its_sentence():
    assert JobRefused("reworded", RefusalCode.FORGOTTEN).code == RefusalCode.FORGOTTEN
    assert JobRefused("there is no such job").code == RefusalCode.NO_SUCH_JOB
    assert JobRefused("the job was collected or forgotten").code == RefusalCode.FORGOTTEN
    assert JobRefused("the disk is full").code == RefusalCode.OTHER
