"""A checkpoint file remembers who has searched what, so that a cheat costs only its own ranges."""

from zlb.core.events import HitFound, JobSnapshot
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.search.checkpoint_file import SearchCheckpoint
from zlb.wire import values

JOB = SearchJob("j-1", "md5", values.pack({"difficulty": 1}), ((0, 100),), StopRule.ALL, 0)


def test_a_checkpoint_keeps_the_latest_author_of_each_range_that_is_done(tmp_path):
    checkpoint = SearchCheckpoint(JOB, tmp_path / "saved")
    with checkpoint.record(lambda event: None) as listen:
        for n in 5, 25, 45, 70:
            listen(HitFound(JOB.id, n, b"#", "ann"))
        listen(JobSnapshot(JOB.id, ((0, 30),), None, authored=(("ann", 0, 10), ("cheat", 10, 30))))
        listen(JobSnapshot(JOB.id, ((0, 20), (40, 50)), None, authored=(("bob", 10, 20),)))
    loaded = SearchCheckpoint(JOB, tmp_path / "saved")
    loaded.load(Oracle(lambda n: b"#"))
    assert loaded.resumed.authored == (("ann", 0, 10), ("bob", 10, 20))
    assert loaded.resumed.loose == (5, 25, 70)
