"""A volunteer may read the credit of its own machine at a tracker, and nothing else."""

import pytest

from tests.support.registry_commands import submit
from zlb.protocols.membership.permissions import GridRole, explain_refusal
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.registry import Registry
from zlb.wire.tracker_messages import Ask, AskKind, TrackerRequest

OWN = Ask(1, AskKind.QUERY, commands.pack(queries.ListOwnCredit()))
ALL = Ask(2, AskKind.QUERY, commands.pack(queries.ListCredit()))


@pytest.mark.parametrize(
    ("asks", "least"),
    [
        ((OWN,), GridRole.GUEST),
        ((ALL,), GridRole.SUBMITTER),
        ((OWN, ALL), GridRole.SUBMITTER),
        ((), GridRole.SUBMITTER),
        ((Ask(1, AskKind.COMMAND, OWN.payload),), GridRole.SUBMITTER),
        ((Ask(1, AskKind.QUERY, b"\xc1"),), GridRole.SUBMITTER),
    ],
)
def test_who_may_send_a_request(asks, least):
    allowed = [role for role in GridRole if not explain_refusal(role, TrackerRequest(asks))]
    assert allowed == [role for role in GridRole if role >= least]


def ask(registry, asker, *jobs):
    query = queries.ListOwnCredit(jobs)
    return query.read(queries.answer_own_credit(registry, commands.pack(query), asker))


def test_the_answer_has_the_peers_with_the_askers_key_also_after_a_snapshot():
    registry = Registry()
    credit = {
        "j-1": (("vol.key.p-1", 5), ("vol.other.p-1", 7)),
        "j-2": (("vol.key.p-1", 1), ("new.key.p-2", 9)),
    }
    registry.apply(1, commands.pack(commands.Join("p", "tcp://127.0.0.1:1", 1, 1)))
    for job, changes in credit.items():
        registry.apply(2, commands.pack(submit(job)))
        registry.apply(2, commands.pack(commands.Assign(job, "p", 1)))
        checkpoint = commands.Checkpoint(
            job, registry.jobs[job].epoch, (), (), 0, 0, number=1, credit=changes
        )
        assert commands.unpack_result(registry.apply(3, commands.pack(checkpoint)))[0]
    restored = Registry()
    restored.restore(registry.snapshot())
    for state in (registry, restored):
        lines = [queries.CreditLine("new.key.p-2", 9), queries.CreditLine("vol.key.p-1", 6)]
        assert ask(state, "vol.key.u-1") == lines
        assert ask(state, "vol.key.u-1", "j-1", "j-1") == [queries.CreditLine("vol.key.p-1", 5)]
        assert ask(state, "vol.key.u-1", "j-3") is commands.Denied.NO_SUCH_JOB
        assert ask(state, "vol.third.u-1") == []
