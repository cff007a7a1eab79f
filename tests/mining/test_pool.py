"""`zlb mine --pool` against scripted pools on real sockets."""

import asyncio
import datetime
import ipaddress
import json
import signal
import socket
import ssl
import time
from contextlib import ExitStack, closing, suppress

import msgspec
import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.mining import ALICE, BOB, WORK, answer, line, share_difficulty
from tests.support.opencl import find_drivers
from tests.support.processes import ENOUGH_S
from zlb.cli.main import zlb as main
from zlb.mining.options import PoolOptions
from zlb.mining.pool import REDIRECTS_MAX, PoolMining
from zlb.mining.rig import Reporter, Rig
from zlb.mining.store import MiningStore, read_reports
from zlb.mining.urls import POOL_SCHEMES, parse_url
from zlb.protocols.mining.headers import Solution
from zlb.protocols.mining.stratum import NotifyParams

pytestmark = pytest.mark.slow
DIFFICULTY = 0.0003


class ScriptedPool:
    def __init__(self, cleanup: ExitStack) -> None:
        self._keep = cleanup.enter_context
        self._listener = self._keep(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(ENOUGH_S)
        self.port = self._listener.getsockname()[1]
        self.url = f"stratum+tcp://127.0.0.1:{self.port}"

    def accept(
        self,
        mask: str = "",
        tls: ssl.SSLContext | None = None,
        admit: bool = True,
        patience_s: float = ENOUGH_S,
    ) -> list[str]:
        """Shake hands, send a job, and return the login."""
        connection = self._keep(self._listener.accept()[0])
        connection.settimeout(patience_s)
        connection = self._keep(tls.wrap_socket(connection, server_side=True)) if tls else connection
        self.send, self.lines = connection.sendall, self._keep(connection.makefile("rb"))
        if mask:  # otherwise like a pool that ignores unknown methods
            self.reply("mining.configure", {"version-rolling": True, "version-rolling.mask": mask})
        self.reply("mining.subscribe", [[], "abcd", 3])
        self.send(line("mining.set_difficulty", DIFFICULTY, number=None))
        self.notify("first")
        return self.reply("mining.authorize", admit)

    def notify(self, name: str) -> None:
        self.job = msgspec.to_builtins(NotifyParams.of(name, WORK, True))
        self.send(line("mining.notify", *self.job, number=None))

    def reply(self, method: str, result: object) -> list[str]:
        request = next(message for message in map(json.loads, self.lines) if message["method"] == method)
        self.send(answer(request["id"], result))
        return request["params"]

    def take_share(self, extranonce1: str = "abcd") -> list[str]:
        while (share := self.reply("mining.submit", True))[1] != self.job[0]:
            pass
        assert share_difficulty(self.job, extranonce1, share) >= DIFFICULTY
        return share


@pytest.fixture
def pools():
    with ExitStack() as cleanup:
        yield ScriptedPool(cleanup), ScriptedPool(cleanup)


@pytest.mark.end_to_end("README: mining")
def test_the_grid_is_one_worker_and_records_credit(pools, peer, start_miner, state_dir) -> None:
    pool, volunteer = pools[0], peer("--pay-to", ALICE, "--nice", "0")
    miner = start_miner(
        "--pool", pool.url, "--user", "grid", "--password", "hunter2", "--peer", volunteer.endpoint
    )
    assert pool.accept(mask="00006000") == ["grid", "hunter2"]
    while (rolled := pool.take_share()[5]) == "00000000":
        pass
    assert not int(rolled, 16) & ~0x6000
    pool.send(line("mining.set_extranonce", "99", 5, number=None))
    pool.notify("second")
    assert len(pool.take_share("99")[2]) == 10
    assert miner.end(signal.SIGINT) == 0
    ((chain, (credit,), _),) = read_reports(state_dir)
    assert (chain, credit.address, credit.owed, credit.paid) == ("pool", ALICE, 0, 0) and credit.hashes


@pytest.mark.parametrize("kind", ["cuda", pytest.param("pocl", marks=pytest.mark.nightly)])
def test_a_device_finds_shares_with_rolled_versions(pools, start_miner, request, kind) -> None:
    pool = pools[0]
    device = request.getfixturevalue(kind)
    miner = start_miner(
        "--pool", pool.url, "--user", "u", "--hash-on", device if kind == "cuda" else device.name
    )
    pool.accept(mask="00006000", patience_s=3 * ENOUGH_S)  # the loop is compiled first
    while pool.take_share()[5] == "00000000":
        pass
    assert find_drivers(miner.popen.pid), "the CPU has taken over"


def test_a_difficulty_for_asics_is_reported_and_a_lower_one_suggested(pools, start_miner) -> None:
    pool, miner = pools[0], start_miner("--pool", pools[0].url, "--user", "u", "--local", "1")
    pool.accept()
    pool.send(line("mining.set_difficulty", 10_000, number=None))
    pool.notify("hard")
    (suggested,) = pool.reply("mining.suggest_difficulty", True)
    miner.wait_for("share difficulty is 10.* per share; asking for less")
    assert 0 < suggested < 10


def test_settled_work_is_not_rewarded_again(state_dir) -> None:
    def call(*words: str):
        return CliRunner().invoke(main, words)

    def work(address: str) -> None:
        with closing(MiningStore(state_dir, "pool")) as store:
            store.accounts.add_work("worker", address, 5)
            store.save()

    reward = "credit", "--mining", "--reward", "100", "--state-dir", str(state_dir)
    for address in (ALICE, BOB):
        work(address)
        assert "--settle" in call(*reward).stderr
        row = json.loads(call(*reward, "--settle", "--json").stdout)
        assert (row["address"], row["reward"]) == (address, "100")
    assert (
        call(*reward, "--settle").exit_code == 2
        and len(list(state_dir.glob("mining/pool/earlier/*.db"))) == 2
    )


class LateRig(Rig):
    """Stops at its first work, and finds a share while it drains."""

    def switch(self, work) -> None:
        self.work = work
        self.stopping.set()

    async def disconnect(self) -> None:
        self.work.on_solution(Solution(self.work.template.header(b"abc"), b"abc"))


def test_a_share_that_arrives_during_shutdown_is_submitted(pools, state_dir, monkeypatch) -> None:
    monkeypatch.setattr("zlb.mining.pool.LAST_VERDICTS_S", ENOUGH_S)

    def serve() -> None:
        pools[0].accept()
        pools[0].reply("mining.submit", True)

    async def run() -> None:
        mining = PoolMining(PoolOptions((parse_url(pools[0].url, POOL_SCHEMES),)), rig)
        async with asyncio.timeout(ENOUGH_S):
            await asyncio.gather(mining.run(), asyncio.to_thread(serve))

    with closing(MiningStore(state_dir, "pool")) as store:
        rig = LateRig("pool", store, Reporter(lambda event: None), asyncio.Event())
        asyncio.run(run())
    assert rig.status.accepted == 1


def test_a_fallback_is_used_until_the_first_pool_is_back(pools, start_miner) -> None:
    first, fallback = pools
    miner = start_miner(
        "--pool",
        first.url,
        "--pool",
        fallback.url.replace("//", "//other:hunter2@"),
        "--user",
        "u",
        "--local",
        "1",
    )
    first.accept()
    assert len(first.take_share()) == 5
    with suppress(ConnectionError):
        first.send(b"x" * 300_000)
    miner.wait_for("a line is longer than .* reconnecting")
    assert fallback.accept() == ["other", "hunter2"]
    miner.wait_for(f"mining for .*{fallback.port}")
    first.accept()
    first.take_share()
    with suppress(ConnectionError):
        fallback.lines.read()  # ends because the miner has left
    assert "hunter2" not in "".join(miner.said)


def test_a_redirect_is_followed_on_the_same_host_only(pools, start_miner) -> None:
    first, second = pools
    miner = start_miner("--pool", first.url, "--user", "u", "--local", "1", "--shares", "1")
    first.accept()
    first.send(line("client.reconnect", "localhost", second.port, number=None))
    miner.wait_for("another host: ignored")
    first.send(line("client.reconnect", "127.0.0.1", second.port, number=None))
    second.accept()
    second.take_share()
    assert miner.popen.wait(ENOUGH_S) == 0


def test_a_pool_that_keeps_redirecting_gives_way_to_its_fallback(pools, start_miner) -> None:
    first, second = pools
    miner = start_miner("--pool", first.url, "--pool", second.url, "--user", "u", "--local", "1")
    for _ in range(REDIRECTS_MAX + 1):
        first.accept()
        first.send(line("client.reconnect", number=None))
    miner.wait_for("keeps redirecting")
    second.accept()
    second.take_share()


def test_a_redirect_is_followed_after_its_wait(pools, start_miner) -> None:
    first, second = pools
    start_miner("--pool", first.url, "--user", "u", "--local", "1")
    first.accept()
    told = time.monotonic()
    first.send(line("client.reconnect", "", second.port, 2, number=None))
    second.accept()
    assert time.monotonic() - told >= 2


def test_a_refused_login_ends_the_command(pools, start_miner) -> None:
    miner = start_miner("--pool", pools[0].url, "--user", "u", "--local", "1")
    pools[0].accept(admit=False)
    miner.wait_for("the login was refused")
    assert miner.popen.wait(ENOUGH_S) == 2


def test_tls_needs_a_trusted_certificate(pools, start_miner, tmp_path) -> None:
    key, name, pem = (
        Ed25519PrivateKey.generate(),
        x509.Name.from_rfc4514_string("CN=pool"),
        tmp_path / "pool.pem",
    )
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, datetime.datetime(2020, 1, 1), datetime.datetime(2099, 1, 1)
    )
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    pem.write_bytes(builder.add_extension(hosts, False).sign(key, None).public_bytes(Encoding.PEM))
    (tmp_path / "key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    tls, pool = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pools[0]
    tls.load_cert_chain(pem, tmp_path / "key")
    options = "--pool", pool.url.replace("tcp", "ssl"), "--user", "u", "--local", "1", "--shares", "1"

    miner = start_miner(*options)
    with pytest.raises(OSError):
        pool.accept(tls=tls)
    miner.wait_for("its certificate is not trusted")
    assert miner.popen.wait(ENOUGH_S) == 2
    miner = start_miner(*options, "--pool-ca", str(pem))
    pool.accept(tls=tls)
    pool.take_share()
    assert miner.popen.wait(ENOUGH_S) == 0
