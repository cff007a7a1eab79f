"""The OpenAI client and real llama-server processes behind two gateways, operated as the guide says."""

import json
import re
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import accumulate
from pathlib import Path
from random import Random

import pytest

from tests.support.gateways import get, start
from tests.support.ports import free_ports
from tests.support.processes import ENOUGH_S
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.timeout(900)]

PROGRAM = shutil.which("llama-server") or shutil.which(Path.home() / ".cache/zlb/llama.cpp/bin/llama-server")
TOKENS = 30
ABANDONED_TOKENS = 200


class ModelServer:
    """A llama-server that would take more requests at once than `slots`."""

    def __init__(self, weights, model, slots):
        self.weights, self.model, self.slots = weights, model, slots
        (self.port,) = free_ports(1)
        self.log = weights.with_name(f"{self.port}.log")
        self.start()

    def start(self):
        options = f"--alias {self.model} --port {self.port} --parallel 4 --ctx-size 8192 --threads 1"
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [PROGRAM, "-m", self.weights, *options.split()], stdout=log, stderr=log
            )

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def count_peak(self):
        """Return the most requests that it has worked on at once."""
        events = re.findall(r"processing task|stop processing", self.log.read_text())
        return max(accumulate(1 if event == "processing task" else -1 for event in events))


class Desk:
    """The place of a gateway, which alternates between two gossip ports."""

    def __init__(self, spawn, listed):
        self.spawn, self.listed = spawn, listed
        self.port, *self.gossip = free_ports(3)

    def start(self, other):
        self.gossip.reverse()
        words = [f"--backends-file={self.listed}", "--check=/health", "--share-port", "--drain-timeout=10m"]
        words += [f"--listen=127.0.0.1:{self.port}", f"--gossip=127.0.0.1:{self.gossip[0]}"]
        words.append("--idle-timeout=10m")  # it would free the slot of a request that a slow server still has
        words += [f"--peer=127.0.0.1:{port}" for port in other.gossip]
        self.gateway, self.url, self.status, _ = start(self.spawn, *words)

    def shows(self, index, **wanted):
        return wanted.items() <= json.loads(get(self.status))["servers"][index].items()


def ask_patiently(client, rng):
    model = rng.choice(["large", "small"])
    is_streamed = rng.random() < 0.5
    assert [entry.id for entry in client.models.list()] == ["large", "small"]
    answer = complete(client, model, max_tokens=TOKENS, stream=is_streamed)
    pieces = list(answer) if is_streamed else [answer]
    assert {piece.model for piece in pieces} == {model}
    assert pieces[-1].choices[0].finish_reason == "length"


def ask_impatiently(client, rng):
    from openai import APITimeoutError

    with suppress(APITimeoutError):
        complete(
            client,
            rng.choice(["large", "small"]),
            max_tokens=ABANDONED_TOKENS,
            timeout=rng.uniform(0.2, 1),
            user="x" * 100_000,
        )


def complete(client, model, **options):
    messages = [{"role": "user", "content": "hello"}]
    return client.chat.completions.create(
        model=model, messages=messages, extra_body={"ignore_eos": True}, **options
    )


@pytest.mark.skipif(PROGRAM is None, reason="needs llama-server")
def test_patient_clients_are_served_through_overload_and_a_restart_of_everything(spawn, tmp_path):
    openai = pytest.importorskip("openai")
    pytest.importorskip("gguf")
    weights, listed = tmp_path / "tiny.gguf", tmp_path / "models.txt"
    subprocess.run(
        [sys.executable, "-P", Path(__file__).parents[1] / "support/tiny_model.py", weights], check=True
    )
    is_over, asked = threading.Event(), []

    def write_list(draining=None):
        lines = [
            f"127.0.0.1:{server.port} model={server.model} slots={server.slots} {'drain' * (server is draining)}\n"
            for server in servers
        ]
        listed.write_text("".join(lines))

    def keep_asking(ask, number):
        rng = Random(number)
        with openai.OpenAI(base_url=f"{desks[number % 2].url}/v1", api_key="none", max_retries=0) as client:
            while not is_over.is_set():
                ask(client, rng)
                asked.append(ask)

    def await_progress():
        goal = asked.count(ask_patiently) + 12
        wait_until(lambda: asked.count(ask_patiently) >= goal or any(task.done() for task in tasks))
        for task in tasks:
            assert not task.done(), task.result()

    def restart(index):
        write_list(draining=servers[index])
        wait_until(lambda: all(desk.shows(index, state="draining", all_requests=0) for desk in desks))
        servers[index].stop()
        servers[index].start()
        write_list()
        wait_until(lambda: all(desk.shows(index, state="up") for desk in desks))

    with ExitStack() as stack:
        servers = [ModelServer(weights, *listing) for listing in (("large", 2), ("large", 1), ("small", 1))]
        for server in servers:
            stack.callback(server.stop)
        write_list()
        desks = Desk(spawn, listed), Desk(spawn, listed)
        for desk, other in desks, desks[::-1]:
            desk.start(other)
        later = stack.enter_context(ThreadPoolExecutor(16)).submit
        stack.callback(is_over.set)
        tasks = [later(keep_asking, ask_patiently, number) for number in range(6)]
        tasks += [later(keep_asking, ask_impatiently, number) for number in range(6, 12)]
        await_progress()
        for index in range(len(servers)):
            restart(index)
            await_progress()
        for desk, other in desks, desks[::-1]:
            old = desk.gateway
            desk.start(other)
            old.popen.send_signal(signal.SIGTERM)
            assert old.popen.wait(ENOUGH_S) == 0
            await_progress()
        is_over.set()
        for task in tasks:
            task.result()
        # A llama-server that is terminated during an abandoned request never exits.
        wait_until(lambda: all(desk.shows(index, all_requests=0) for desk in desks for index in range(3)))
    print(f"{asked.count(ask_patiently)} patient and {asked.count(ask_impatiently)} impatient requests")
    assert [server.count_peak() for server in servers] == [server.slots for server in servers]
    logs = "".join(server.log.read_text() for server in servers)
    assert re.search(rf" eval time = .* {ABANDONED_TOKENS} tokens", logs) and "cancel task" not in logs
