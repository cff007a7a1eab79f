"""Plays seeded conversations through this gateway and that of 0.7.0. Where they differ, HAProxy is the referee."""

import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_7, ZLB, open_releases
from tests.support.http_conversations import H2C, Question, ScriptedBackend, converse, draw_conversation

pytestmark = pytest.mark.slow

SEEDS = range(200)
WITHOUT_UVLOOP = "-c", f"import sys; sys.modules['uvloop'] = None; {ZLB[1]}"
HAPROXY = """
defaults
  mode http
  timeout connect 60s
  timeout client 60s
  timeout server 60s
listen web
  bind fd@{descriptor}
  server one {backend}
"""


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    haproxy = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy") or pytest.skip("needs haproxy")
    with ScriptedBackend() as backend, open_releases(tmp_path_factory) as releases:

        def start(release, program):
            words = "gateway", "--listen", "127.0.0.1:0", "--backend", backend.address
            return int(releases.install(release).start(*program, *words).wait_for(r":(\d+) leads to")[1])

        listener = releases.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        configuration = releases.home / "haproxy.cfg"
        configuration.write_text(HAPROXY.format(descriptor=listener.fileno(), backend=backend.address))
        referee = subprocess.Popen([haproxy, "-db", "-q", "-f", configuration], pass_fds=[listener.fileno()])
        releases.cleanup.callback(referee.wait)
        releases.cleanup.callback(referee.kill)
        yield {
            "uvloop": start(CURRENT, ZLB),
            "asyncio": start(CURRENT, WITHOUT_UVLOOP),
            "0.7.0": start(RELEASE_0_7, ZLB),
            "HAProxy": listener.getsockname()[1],
        }
        backend.shutdown()


def compare(ports, seed):
    questions = draw_conversation(seed)
    # One at a time and without h2c: 0.7.0 loses requests that are pipelined behind an upgrade or before an error.
    alone = []
    for question in questions:
        text = question.text.replace(H2C, b"").replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
        alone.append(Question(question.method, question.name, text))
    former = [response for question in alone for response in converse(ports["0.7.0"], [question])]
    for loop in ("uvloop", "asyncio"):
        responses = converse(ports[loop], questions)
        for question, (_, name, _) in zip(questions, responses, strict=False):
            assert name in (question.name, None), f"seed {seed}: the response of another request"
        if responses != former:
            assert responses == converse(ports["HAProxy"], questions), f"seed {seed} on {loop}"
        cut_short = converse(ports[loop], questions[:-1] or questions, half_close=True)
        for (status, name, body), whole in zip(cut_short, responses, strict=False):
            assert (status, name) == whole[:2] and whole[2].startswith(body), f"seed {seed}, half-closed"


@pytest.mark.sampled(4)
@pytest.mark.parametrize("quarter", range(4))
def test_concurrent_conversations_agree_with_the_last_release_or_haproxy(ports, quarter):
    with ThreadPoolExecutor(8) as clients:
        for outcome in [clients.submit(compare, ports, seed) for seed in SEEDS[quarter::4]]:
            outcome.result()
