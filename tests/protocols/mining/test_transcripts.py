"""Replays exchanges that were recorded on regtest with DATUM Gateway 0.5.1 and cpuminer-opt 26.1.

`>` marks the miner's lines and `<` the server's. The node accepted the blocks whose hashes are asserted here.
"""

import json
from pathlib import Path

from tests.support.mining import parse_lines
from zlb.protocols.mining.headers import Solution
from zlb.protocols.mining.miner_session import JOB_NUMBER_BYTES, MinerSession
from zlb.protocols.mining.pool_session import USER_AGENT, PoolJob, PoolSession, ShareVerdict
from zlb.protocols.mining.stratum import NotifyParams


def read_transcript(name: str) -> list[tuple[str, bytes, dict]]:
    text = (
        (Path(__file__).parent / "transcripts" / f"{name}.txt").read_text().replace("zlb/0.2.0", USER_AGENT)
    )
    return [(line[0], line[2:].encode(), json.loads(line[2:])) for line in text.splitlines(keepends=True)]


def test_datum_accepts_our_share() -> None:
    transcript, events = read_transcript("datum"), []
    session = PoolSession("moRVJuZvkXK7FgFZTHWBeXvgAiVfqv79qW", "x")
    for side, data, message in transcript:
        if side == "<":
            events += session.receive(data)
        elif message["method"] == "mining.submit":
            _, name, extranonce, _, nonce, rolled = message["params"]
            job, extranonce = next(event for event in events if event.id == name), bytes.fromhex(extranonce)
            template = job.template._replace(version=job.template.version | int(rolled, 16))
            share = Solution(template.header(extranonce, int(nonce, 16)), extranonce)
            assert share.value <= job.target and session.submit(job, share)
    assert share.block_hash == "0000000063cdc0458b47ac25767e6899dcb7a8a43ee91f93429bd2c099933169"
    assert [event for event in events if not isinstance(event, PoolJob)] == [ShareVerdict("accepted")]
    assert parse_lines(session.stream.take_output()) == [
        message for side, _, message in transcript if side == ">"
    ]


def test_cpuminer_mines_two_blocks_through_our_server() -> None:
    transcript, shares = read_transcript("cpuminer"), []
    session = MinerSession(0, 1, "regtest", 0.01)
    for side, data, message in transcript:
        if side == ">":
            shares += session.receive(0, data)
        elif message.get("method") == "mining.notify":
            template = NotifyParams(*message["params"]).to_template()
            session.set_work(template._replace(before=template.before[:-JOB_NUMBER_BYTES]))
    assert [share.solution.block_hash for share in shares] == [
        "000000174e84b2b5bcfa3ea83dfa02c86d4384254f84cf0c93e15d9c8497ec99",
        "0000000c3c6f0b5385f8d4fe6ee714b2939a337ccb4c18fa699e5ce1291877c3",
    ]
    assert parse_lines(session.stream.take_output()) == [
        message for side, _, message in transcript if side == "<"
    ]
