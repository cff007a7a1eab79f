"""Samples of every kind of message. Their bytes are fixed by tests/golden/test_wire.py."""

from zlb.core.call_progress import CallProgress, ProgramProgress, TimelineRow
from zlb.core.files import (
    Attributes,
    Content,
    FileKind,
    Handle,
    Lookup,
    ReadFile,
    RemoveName,
    WriteFile,
)
from zlb.core.job_summary import Attempt, JobSummary, StandbyStatus
from zlb.core.limits import LOAD_NS_MAX, LOG_NUMBER_MAX
from zlb.core.message import Message
from zlb.core.replica import Entry, EntryKind
from zlb.core.software import Platform, Wanted
from zlb.core.work import Ending
from zlb.wire import balancing_messages as b
from zlb.wire import call_messages as c
from zlb.wire import feed_messages as feed
from zlb.wire import file_messages as f
from zlb.wire import function_messages as calls
from zlb.wire import gateway_messages as gateway
from zlb.wire import job_messages as j
from zlb.wire import membership_messages as g
from zlb.wire import messages as m
from zlb.wire import raft_messages as raft
from zlb.wire import request_messages as r
from zlb.wire import status_messages as status
from zlb.wire import tracker_messages as t
from zlb.wire import transport_messages as transport
from zlb.wire.call_batches import Died, Finished, NotRun, Recalled, RunSetup
from zlb.wire.capabilities import Software
from zlb.wire.job_pair import CopyGrants, OrderTimes
from zlb.wire.mining_messages import PayoutClaim

Grant, Hit, Lease, Pattern, Span = m.LeaseGrant, m.WireHit, m.LeaseReport, m.WirePattern, m.WireInterval
TOP = (1 << 64) - 1
FAR = LOG_NUMBER_MAX
HANDLE = Handle(TOP, 12, 1_500_000_000, b"d/f")
NOOP, COMMAND, CONFIGURATION = EntryKind
SIGNED = g.SignedByGrid(b"\x91\x01", b"\x02" * 64)
TOKEN = b"\x07" * 16
MAP = CallProgress(
    "f", "running", 9, 5, 1, 2, 0.5, 7, 1, "KeyError", "p1", 3, 8, 6, (TimelineRow("p1", (3,), (1,)),)
)
PROGRESS = ProgramProgress(4, "a.py", (MAP,))
GRANT = j.JobGrant("r-222222", b"s" * 32, b"k" * 32, 1 << 60, b"x" * 64, SIGNED)
SAMPLES: list[Message] = [
    status.StatusRequest(True, False),
    status.NodeStatus(7, "on battery", ("c1",), (status.CallsStatus("c2", 1, 2, 3, "KeyError"),),
                      status.MiningStatus("regtest", 101, 1, 9, (status.AccountStatus("bcrt1q", 4.0, 5, 6),)),
                      ("tcp://127.0.0.1:7101",), (status.ProgramStatus("c2", "linked", 5, PROGRESS),), (2, 3),
                      status.MachineUsage(0.5, 1, 2),
                      hash_devices=(status.DeviceStatus("opencl:0", "Fast", "hashing", "md5", 2e10),),
                      served=(status.TaskStatus("predict", 2, 1, 3, 40, 5, 9),)),
    status.JobStatus("j", 1, "sha256", "shares", "running", "", 3, 1, 1, 2, 1, 9, (Hit(0, b"d"),),
                     (status.WorkerStatus("p1", 1, 0.5, ""),), 1, (14, 9, 0), b"\x80", "nonce"),
    status.Forwarded("u1", "c1", b"frame", "browser-1"),
    m.Hello("p1", 1, "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7002", "tcp://127.0.0.1:7003"),
    m.Hello("~" * 64, TOP, "inproc://a", "", ""),
    m.Hello("t1", 1, "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7002", "", "main"),
    m.Hello("t1", 1, "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7002", "", "main", "0123456789ab"),
    m.Welcome("p2", 2, "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7001", "", ("tcp://127.0.0.1:7009", "ipc:///tmp/p3")),
    m.Welcome("p2", 2, "", "", "", ()),
    m.Welcome("t2", 2, "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7001", "", (), "main"),
    m.Welcome("t2", 2, "", "", "", (), "main", "0123456789ab.ba9876543210"),
    m.Hello("p1", 1, "inproc://a", "", "", software=Software("0.2.0", 2, 3, ("a", "b"))),
    m.Hello("a", 1, "", "", "", "zlb", founders=(("a", "tcp://127.0.0.1:7101"), ("b", ""))),
    m.Welcome("p2", 2, "", "", "", (), software=Software("0.2.0", 2, 2)),
    m.Goodbye("stopped"),
    m.Goodbye(""),
    m.KeepAlive(),
    m.ErrorReply(8, "say HELLO first"),
    m.ErrorReply(255, "schön"),
    m.LoadUpdate("p1", 1, 7, 1_500_000_000, 2.5e7, 3, 2),
    m.LoadUpdate("p1", TOP, TOP, LOAD_NS_MAX, 0.0, 0, TOP),
    m.LoadUpdate("p1", 1, 8, 5, 2.5e7, 3, 2, 4, (m.Hearsay("p2", 1, 7, 1_500_000_000, 300_000_000),)),
    m.JobAdvert("s", 3, 9, "job-1", "sha256", 1 << 32),
    m.JobAdvert("s", 0, 0, "j", "k", 0),
    m.JobAdvert("p1", 3, 9, "job-1", "sha256", 1 << 32, 2, 9),
    m.JobAdvert("p1", 3, 9, "job-1", "sha256", 1, 2, 9, ("s", "p0")),
    m.TaskRequest("job-1", 1, 4, 2, 1234.5, True),
    m.TaskRequest("j", 0, 0, 1, 0.0, False),
    m.TaskRequest("job-1", 1, 4, 2, 1234.5, True, 2),
    m.TaskTransfer("job-1", 4, (Grant(0, 16, 1), Grant(1 << 32, 1000, 2)), m.JobSpec("sha256", b"\x80", 1)),
    m.TaskTransfer("job-1", 4, (), None),
    m.TaskTransfer("job-1", TOP, (Grant(TOP, 1, TOP),), None),
    m.TaskTransfer("job-1", 5, (Grant(1, TOP, 3),), m.JobSpec("k", b"", 0)),
    m.TaskReport(
        "job-1",
        1,
        5,
        (
            Lease(1, True, (Span(0, 5), Span(6, 10)), (Hit(3, b"\x00" * 32),), 50_000_000, ""),
            Lease(2, False, (), (), 0, ""),
            Lease(3, True, (), (), 0, "no such kernel"),
        ),
    ),
    m.TaskReport("job-1", 1, 6, ()),
    m.TaskReport("j", TOP, TOP, (Lease(TOP, True, (Span(TOP, 1),), (Hit(TOP, b"\xff" * 64),), TOP, ""),)),
    m.TaskReport("job-1", 1, 7, (Lease(0, False, (Span(0, 5),), (), 0, ""),), 2),
    m.TaskAck("job-1", 5),
    m.TaskAck("job-1", 5, False),
    m.TaskAck("j", TOP),
    m.TaskRequest("job-1", 1, 4, 2, 1234.5, True, 2, 512, 1_000_000),
    m.TaskTransfer("j", 6, (Grant(0, 16, 1, (Pattern(255, 3), Pattern((1 << 32) - 1, 0))),), None),
    m.TaskReport(
        "j", 1, 8, (Lease(1, True, (Span(0, 16),), (), 9, "", ((1, 5, TOP), ()), (Span(16, 4),)),)
    ),
    PayoutClaim("j-1", "p-1", "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080", bytes(32), bytes(64)),
    m.TaskShrink("j", 1, 8),
    m.TaskShrink("job-1", TOP, TOP),
    m.TaskCancel("job-1", (1, 2, TOP)),
    m.TaskCancel("job-1", ()),
    m.JobClosed("job-1", "found"),
    m.JobClosed("j", ""),
    t.TrackerRequest((t.Ask(1, 0, b"\x93\x00\x00\xc4\x00"), t.Ask(TOP, 2, b""))),
    t.TrackerRequest(()),
    t.TrackerReply("t1", "tcp://127.0.0.1:7001", (t.Reply(1, 0, b"\x01"), t.Reply(TOP, 8, b"no"))),
    t.TrackerReply("", "", (t.Reply(2, 1, b"no majority"),)),
    t.TrackerReply("", "", (), "0123456789ab"),
    t.Heartbeat(1, "tcp://127.0.0.1:7003", 4, 12),
    t.Heartbeat(TOP, "", 0, TOP, ("j-1",)),
    t.HeartbeatAck(12),
    t.HeartbeatAck(TOP, ("tcp://127.0.0.1:7001", "ipc://p")),
    t.Heartbeats((t.Beat("p1", 1, "tcp://127.0.0.1:7003", 4), t.Beat("p2", TOP, "", 1 << 16, False))),
    t.Heartbeats(()),
    t.Roster(
        12,
        ("tcp://127.0.0.1:7001", "ipc:///tmp/t2"),
        (
            t.RosterJob("job-1", "running", 2, 5, "p1", 1, "tcp://127.0.0.1:7003"),
            t.RosterJob("job-2", "paused", 0, 9, "", 0, ""),
        ),
    ),
    t.Roster(0, (), ()),
    t.Roster(0, (), (), "0123456789ab"),
    t.Roster(14, (), (), "0123456789ab", 12, ("j-1",)),
    raft.RequestVote(3, False, False, 7, 2),
    raft.RequestVote(FAR, True, True, FAR, FAR),
    raft.RequestVoteReply(3, False, True),
    raft.RequestVoteReply(0, True, False),
    raft.AppendEntries(3, 6, 2, 5, 9, (Entry(3, NOOP, 1_500_000_000, b""), Entry(3, COMMAND, 1_500_000_001, b"x"))),
    raft.AppendEntries(FAR, FAR, FAR, FAR, TOP, (Entry(FAR, CONFIGURATION, FAR, b"\xff" * 64),)),
    raft.AppendEntries(1, 0, 0, 0, 1, ()),
    raft.AppendEntriesReply(3, True, 8, 0, 9),
    raft.AppendEntriesReply(3, False, 4, 2, TOP),
    raft.InstallSnapshot(3, 7, 2, 1_500_000_000, ("a", "b", "c"), ("d",), 65_536, 65_538, 0xCBF43926, 9, b"xy"),
    raft.InstallSnapshot(1, 0, 0, 0, (), (), 0, 0, 0, 0, b""),
    raft.InstallSnapshotReply(3, 7, 65_538, 9),
    raft.InstallSnapshotReply(FAR, FAR, 0, TOP),
    raft.TimeoutNow(3),
    raft.TimeoutNow(FAR),
    raft.ReadIndex(1),
    raft.ReadIndex(TOP),
    raft.ReadIndexReply(1, 8),
    raft.ReadIndexReply(TOP, 0),
    c.RunOpen(TOKEN, bytes(32), "3.11", bytes(64)),
    c.RunOpened(TOKEN, TOKEN, c.RunStatus(4, ""), "", TOKEN),
    c.RunClosed(TOKEN),
    c.CallFrame(TOKEN, 0, 0, [c.SmallBlob(1, b"f"), RunSetup(1, 2, (3,)), c.CallBatch(1, -5, (1,), (), b"x")]),
    c.CallFrame(TOKEN, 1, 0, [c.RecallBatches((1,), True), c.ReleaseBlobs((1,)), c.BlobOffered(3, bytes(32))]),
    c.CallFrame(TOKEN, 0, 2, [c.BlobWanted(3), c.CallOutput(1, 2, b"o"), c.BatchEnded(1, Finished(b"r", 9))]),
    c.CallFrame(TOKEN, 1, 2, [c.BatchEnded(2, end) for end in (Died("SIGKILL"), NotRun("no"), Recalled())]),
    c.CallFrame(TOKEN, 2, 2, [c.BlobStored(3, "d/blob-1"), c.BlobNearby(3, "d/blob-1")]),
    c.CallFrame(TOKEN, 3, 2, [c.RunProgress(PROGRESS), c.RunOrder("r-222222", "cancel")]),
    c.CallFrame(TOKEN, 4, 2, [c.BlobInResult(4, bytes(32), 7, 64, 70_000), c.ReleaseResult(7)]),
    c.CallFrame(TOKEN, 5, 2, [c.BlobCached(5, bytes(32), 9 << 20)]),
    c.CallFrame(TOKEN, 6, 2, [c.BatchesStarted((1, 2)), c.FileSizes(((5, 9 << 20),))]),
    c.CallFrame(TOKEN, 7, 2, [c.SoftwareWanted(Wanted("package-list", "", Platform("Linux", "x86_64", "2.36")))]),
    c.CallFrame(TOKEN, 8, 2, [c.SoftwareSupplied(Wanted("package", "ab"), 6), c.SoftwareReport("ready")]),
    c.BlobPiece(TOKEN, 0, 3, 4, 0, b"data"),
    c.RunAck(TOKEN, 2, 1, (2,), (1, 3)),
    f.FileRequest("f-1", 1, 0, Lookup(b"d/\xff")),
    f.FileRequest("f-1", 2, 0, ReadFile(HANDLE, 1 << 32, 524_288)),
    f.FileRequest("f-1", 3, TOP, WriteFile(HANDLE, 0, b"data", True)),
    f.FileRequest("f-1", 4, 7, RemoveName(b"f", False)),
    f.FileReply(1, 7, "", Attributes(HANDLE, FileKind.FILE, 4, -1, 0, 0o644, 1, 9), "tcp://127.0.0.1:7202"),
    f.FileReply(2, 7, "", Content(b"data", 9, 4)),
    f.FileReply(3, 7, "ESTALE", None),
    g.JoinRequest(SIGNED, "brave-otter", b"\x01" * 32),
    g.JoinReply(SIGNED, None),
    g.JoinReply(SIGNED, SIGNED),
    g.Credential(SIGNED),
    g.Revoked(SIGNED),
    g.ReachRequest(7401),
    g.ReachReply(7401, "203.0.113.5", True),
    g.NameRequest("store"),
    g.NameReply(SIGNED, "tcp://203.0.113.5:7401"),
    g.NameReply(None),
    b.TasksMove(
        (
            b.SentTask("s/1", 1, 20_000_000, "sleep", b"\x80", 0, 1, 1),
            b.SentTask("t", 4, TOP, "k", b"", TOP, 1, 1, TOP, "p"),
        )
    ),
    b.TasksMoved(("s/1",), ("t",), LOAD_NS_MAX),
    b.TasksMoved((), (), 0),
    b.TasksWanted(1, 0),
    b.TasksDone(
        (b.TaskResult("s/1", ((5, b"\x01" * 32),), 20_000_000, "", "p1"), b.TaskResult("t", (), 0, "no", "p")), 9
    ),
    b.TasksDoneAck(("s/1", "t")),
    feed.FeedFind("temperature"),
    feed.FeedServer("temperature", "f-1", 1, 2, "tcp://127.0.0.1:7001"),
    feed.FeedServer("t", "f", TOP, TOP, ""),
    feed.FeedPoll("temperature", 1, 17, 1_000_000_000, 1, 0, 1, 0, 10, 3, 0),
    feed.FeedPoll("t", TOP, TOP, TOP, TOP, 64, TOP, 64, TOP, TOP, TOP),
    feed.FeedValue("temperature", 1, 17, 1_500_000_000, b"42000", False, 900_000_000),
    feed.FeedValue("t", 1, 1, 0, b"", True, 0, feed.TreePlace(1, (feed.Hop("f-1", "tcp://127.0.0.1:7001"),), 3, 17)),
    feed.FeedUnchanged("temperature", 900_000_000),
    feed.FeedUnchanged("t", 0, feed.TreePlace(TOP, ())),
    feed.FeedReferral("temperature", ("tcp://127.0.0.1:7002", "ipc:///tmp/f3")),
    feed.FeedReferral("t", ()),
    gateway.GatewayLoad(7, (gateway.BackendWork("10.0.0.1:80", 12_000_000),), (gateway.ClassCost("GET /", 3_000_000),)),
    gateway.SlotReport(1, gateway.ArbiterRank(True, 5), None, b"", 0, ()),
    gateway.SlotReport(
        7, gateway.ArbiterRank(False, 5), gateway.ArbiterTerm("g-1", 9), bytes(8), 1,
        (gateway.BackendUse("a:80", 2, 1),),
        (gateway.SlotDemand((gateway.SlotCandidate("a:80", 2, 1, 0),), (gateway.SlotTicket(17, 1000),)),),
    ),
    gateway.SlotGrants(((17, "a:80"),)),
    gateway.ServerLoad(7, "10.0.0.1:80", 0.5, 0.25, 3, 10**9),
    gateway.ServerLoad(TOP, "[::1]:80", 1.0, 0.0, None),
    feed.FeedSubscribe("temperature", 1_000_000_000, 1, 17, 2, "r1"),
    feed.FeedSubscribe("t", 10_000_000, 0, 0, 0, "", True),
    feed.FeedSubscribed("temperature", 2, ("tcp://127.0.0.1:7002",)),
    feed.FeedPush("temperature", 2, 16, 1, 17, 1_500_000_000, b"42000"),
    feed.FeedOffer("best", ("tcp://10.0.0.1:7301",), False),
    feed.FeedSources("best", (feed.Offered("f1", ("tcp://10.0.0.1:7301",), True),)),
    feed.FeedTable("temperature", 2, 4_000_000_000),
    feed.FeedTable("t", 1, 7, (feed.Subscription("s1", 2, "r1", 10_000_000),), True, True),
    b.TasksCancel(("s/1",)),
    r.RequestsAsk((("predict", 7),)),
    r.RequestsOffer(1, 2, TOP, r.ServiceState.READY, ("predict",), ("expert-1",), 2, 5, True, "", 7, (32,), 1 << 25,
                    ("m.predict",)),
    r.RequestsSent(TOP, 3, (r.SentRequest(4, "predict", b"\x01", 5, 1, False, ("p2",), 9, 1 << 25, b"\x02"),)),
    r.RequestsDone((r.RequestReply(4, Ending.RETURNED, b"\x02", 9), r.RequestReply(5, Ending.HANDED_BACK, to="p2")), 0),
    r.RequestsWaiting(True),
    calls.DataRequest(b"\x02" * 32, 1),
    calls.DataPiece(b"\x02" * 32, 1, b"bytes"),
    calls.DataAsk(b"\x02" * 32),
    calls.DataHeld(b"\x02" * 32, (0, 2)),
    calls.DataHeld(b"\x02" * 32, (), b"\x03" * 64, ("p-1",), (calls.Supplier("p-1", ("tcp://a:1",)),)),
    m.Hello("p1", 1, "tcp://127.0.0.1:7001", "", "", accepts_circuits=True, wants_circuits=True),
    m.Hello("p1", 1, "tcp://127.0.0.1:7001", "", "", accepts_circuits=True, is_spare=True),
    m.Welcome("p1", 1, "probe 1", "", "", (), full_at=1024),
    m.ErrorReply(5, "full", ("tcp://127.0.0.1:7002",)),
    m.Welcome("p2", 2, "", "", "", (), relayed=(f"relay://{'A' * 43}@p2/p3",)),
    m.TaskReport("j", 1, 2, (Lease(3, True, (Span(0, 9),), (), 5, "", subworkers=(m.SubworkerInterval(2, 4, "p3"),)),)),
    transport.Fragment(7, 65, 7, 20_000, 0, b"head", b"data"),
    transport.FragmentAck(7, True),
    transport.CircuitOpen(9, "p3"),
    transport.CircuitData(9, 64, b"data"),
    transport.CircuitAck(9, 68),
    c.RunOpen(b"s" * 16, b"k" * 32, "3.11", b"x" * 64, grant=GRANT),
    j.JobRequest(1, j.ListRuns()),
    j.JobRequest(2, j.ReadAttempts("r-222222", 7, "failed", j.PageQuery(50, "disk"))),
    j.JobRequest(3, j.ControlRun("r-222222", "retry", GRANT)),
    j.JobRequest(4, j.AskToKeep(b"k" * 32, "3.11")),
    j.JobRequest(5, j.OrderProgram("r-222222", "pause")),
    j.JobRequest(6, j.SyncJob("r-222222", j.CopyState(
        JobSummary("r-222222", "map", CallProgress("f", "running", 9, 2, 1, 0, 0.5, 4, 1), standby=StandbyStatus("b")),
        2, 1, 3, 1, OrderTimes(1, 2, 3, 4), CopyGrants(GRANT, GRANT), "ab", "cd", 5, "full",
    ))),
    j.JobRequest(7, j.ControlRun("r-222222", "cancel", pair=j.PairOrder(9))),
    j.JobReply(1, jobs=(JobSummary("r-222222", "commands", CallProgress("xz", "running", 9, 2, 1, 0, 0.5, 4, 1)),)),
    j.JobReply(2, attempts=(Attempt(0, "a.log", "raised", True, "exit code 3", "p1", 1, 2, 3, 3, "out", "err"),)),
    j.JobReply(4, offer=j.KeeperOffer("lab", b"k" * 32, "", True, 1 << 30, "/state")),
]  # fmt: skip
