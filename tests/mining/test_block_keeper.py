"""Which blocks stay in memory and on disk, against a scripted chain."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.support.mining import ALICE, OPERATOR
from zlb.mining.block_keeper import BlockKeeper
from zlb.mining.rig import Reporter, Rig
from zlb.mining.rpc import RpcRefused
from zlb.mining.store import MiningStore
from zlb.protocols.mining.accounts import MinedBlock, Settlement


class ScriptedChain:
    """Ten blocks, each of which leaves one satoshi owed. The node allows no call but `submitblock`."""

    def __init__(self, store: MiningStore) -> None:
        self.hashes, self.store = ["genesis"], store
        self.rig = Rig("regtest", store, Reporter(lambda event: None), asyncio.Event())
        self.keeper = BlockKeeper(self, self.rig)
        for height in range(1, 11):
            settlement = Settlement(OPERATOR, {ALICE: {"worker": 1}}, {OPERATOR: 50})
            self.last = MinedBlock(str(height), self.hashes[-1], height, settlement)
            self.keeper.add(self.last, str(height))
            asyncio.run(self.keeper.submit_pending())
            self.follow()

    def follow(self) -> None:
        template = SimpleNamespace(previousblockhash=self.hashes[-1], height=len(self.hashes))
        assert asyncio.run(self.keeper.follow(template))

    async def call(self, kind, method, raw) -> str:
        if method != "submitblock":
            raise RpcRefused(method, -32601, "Method not found")
        self.hashes.append(raw)
        return ""

    async def read_chain(self, heights):
        return dict.fromkeys(heights) | dict(enumerate(self.hashes)), self.hashes[-1]


@pytest.fixture
def chain(state_dir):
    with closing(MiningStore(state_dir, "regtest")) as store:
        yield ScriptedChain(store)


def test_evicted_blocks_can_be_reorganised_and_forfeited(chain) -> None:
    accounts = chain.store.accounts
    assert list(accounts.blocks) == ["10"] and accounts.owed[ALICE] == 10
    chain.hashes[4:] = ["foreign"]
    chain.follow()
    assert (accounts.owed[ALICE], accounts.paid[OPERATOR]) == (3, 150)
    chain.store.forfeit("worker")
    assert accounts.owed[ALICE] == 0


def test_copies_stay_unless_the_node_has_flushed(chain) -> None:
    with pytest.raises(RpcRefused):
        asyncio.run(chain.keeper.release_accepted())
    chain.rig.status.chain = "main"
    asyncio.run(chain.keeper.release_accepted())
    assert chain.store.read_raw(chain.last) == "10"
