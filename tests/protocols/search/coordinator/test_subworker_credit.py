"""A worker shares its verified credit with the subworkers that it names."""

from zlb.core.config import CoordinatorConfig
from zlb.protocols.search.coordinator.chunk_size import ChunkSizer
from zlb.protocols.search.coordinator.worker_records import WorkerRecords
from zlb.wire.messages import SubworkerInterval


def test_naming_subworkers_creates_no_credit_and_rejection_takes_theirs_too() -> None:
    records = WorkerRecords({})
    parent, direct = (records.add(node, 1, ChunkSizer(CoordinatorConfig())) for node in "pa")
    records.add_credit(direct, [(100, 110)], ())
    overlapping = [
        SubworkerInterval(60, 1000, "a"),
        SubworkerInterval(40, 30, "b"),
        SubworkerInterval(100, 5, "c"),
    ]
    records.add_credit(parent, [(0, 100)], overlapping)
    assert records.share_credit({}) == {"p": 40, "a": 50, "b": 20}
    assert records.share_credit({"p": 50}) == {"p": 20, "a": 30, "b": 10}
    parent.credit = 0
    assert records.share_credit({}) == {"p": 0, "a": 10, "b": 0}
