"""The examples with a real model. This downloads it, and installs the extra `test-models` where it is needed."""

import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest
from uv import find_uv_bin

import zlb
from tests.support.namespaces import ISOLATED, network
from tests.support.power_cut import cut_power
from tests.support.separate_peers import start_separate_peers
from tests.support.waiting import wait_until

TEXTS = 150
PATIENCE_S = 600
LOOP = """
from embed_texts import *
model = find_model(MODEL)
np.save("../loop.npy", [embed(*model, file.read_text()) for file in sorted(Path("texts").iterdir())])
"""
COMPARE = """
import os, numpy as np, pyarrow.parquet
table = pyarrow.parquet.read_table("vectors.parquet").to_pydict()
assert table["file"] == sorted(os.listdir("texts"))
np.testing.assert_array_equal(table["vector"], np.load("../loop.npy"))
*_, cat, kitten, tax = table["vector"]
assert np.dot(cat, kitten) > 0.5 > np.dot(cat, tax)
"""
ASK_API = """
import json, os, signal, sys, urllib.request
from concurrent.futures import ThreadPoolExecutor
import embedding_model

def ask(text):
    for _ in range(100):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:8000/embed?text={text}") as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:  # only an overload may be refused, as on a loaded machine
            reason = error.read().decode()
            assert "queue_timeout=0.5: no worker was free" in reason, reason
    raise TimeoutError(reason)

def check(number):
    if number == 100:
        os.kill(int(sys.argv[1]), signal.SIGTERM)
    return ask(f"cat{number}") == embedding_model.embed(f"cat{number}").tolist()

print("equal:", sum(ThreadPoolExecutor(8).map(check, range(300))))
"""


def install(root, prefix, extra=""):
    """Return the interpreter of a new environment with zlb."""
    uv = find_uv_bin(), "--quiet"
    subprocess.run([*uv, "venv", "--python", sys.executable, prefix], check=True)
    wanted = f"--constraints={root}/constraints.txt", f"--editable={root}{extra}"
    subprocess.run([*uv, "pip", "install", "--python", prefix, *wanted], check=True)
    return prefix / "bin/python"


def write_texts(folder):
    folder.mkdir(parents=True)
    sentences = {"cat": "A cat sleeps.", "kitten": "The kitten takes a nap.", "tax": "Taxes are due."}
    words = " ".join(sentences.values()).split()
    texts = {number: " ".join(random.Random(number).choices(words, k=2 * number)) for number in range(TEXTS)}
    for name, text in (texts | sentences).items():
        (folder / f"{name}.txt").write_text(text)


def has_loaded_runtime(process):
    with suppress(psutil.NoSuchProcess):  # an installer has ended
        workers = psutil.Process(process.pid).children(recursive=True)
        return any("onnxruntime_pybind" in area.path for worker in workers for area in worker.memory_maps())


@pytest.mark.nightly
@pytest.mark.timeout(2 * PATIENCE_S)
def test_offline_peers_compute_a_plain_loops_vectors_although_one_dies(root, tmp_path, monkeypatch):
    with ExitStack() as stack:
        offline = "ip", "netns", "exec", stack.enter_context(network(1)).namespace(0)
        bare = install(root, tmp_path / "bare")
        launcher = *offline, "env", "UV_OFFLINE=1", "UV_NO_CACHE=1"
        peers = stack.enter_context(start_separate_peers(tmp_path, 2, launcher, (bare, "-m")))
        python = install(root, peers.home / "venv", "[test-models]")
        write_texts(peers.home / "study/texts")
        monkeypatch.chdir(peers.home / "study")
        monkeypatch.setenv("HF_HOME", str(peers.home / "huggingface"))
        monkeypatch.setenv("ZLB_STATE_DIR", str(peers.state_dir))
        monkeypatch.setenv("ZLB_PEERS", ",".join(peers.endpoints))
        shutil.copy(root / "examples/embed_texts.py", ".")
        subprocess.run([python, "-c", LOOP], check=True)

        monkeypatch.setenv("HF_HUB_OFFLINE", "1")
        command = *offline, python, "embed_texts.py", "texts", "vectors.parquet"
        program = stack.enter_context(subprocess.Popen(command))
        stack.callback(program.kill)

        def find_busy_peer():
            assert program.poll() is None, "it has ended before a peer could be killed"
            return next(filter(has_loaded_runtime, peers.processes), None)

        def has_results():
            return find_busy_peer() and any(zlb.read_checkpoint("vectors.parquet.db"))

        wait_until(has_results, PATIENCE_S)
        cut_power(find_busy_peer().pid)
        assert program.wait(PATIENCE_S) == 0
        subprocess.run([python, "-c", COMPARE], check=True)

        stored = list(map(repr, zlb.read_checkpoint("vectors.parquet.db")))
        os.remove("vectors.parquet")
        (snapshot,) = peers.home.glob("huggingface/hub/models--*/snapshots/*")
        subprocess.run([*command, "--model", snapshot], check=True)
        subprocess.run([python, "-c", COMPARE], check=True)
        assert list(map(repr, zlb.read_checkpoint("vectors.parquet.db"))) == stored


def read_blocks(root):
    return re.findall(
        r"^```\w+\n(.*?)^```", (root / "docs/guides/requests.md").read_text(), re.MULTILINE | re.DOTALL
    )


def test_the_guide_shows_the_code_of_the_example(root):
    for name, block in zip(("embedding_model.py", "embedding_api.py"), read_blocks(root), strict=False):
        assert (root / "examples" / name).read_text().endswith(f'"""\n\n{block}')


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_web_processes_share_two_replicas_although_one_stops(root, tmp_path):
    python = install(root, tmp_path / "venv", "[test-models]")
    variables = os.environ | {
        "PATH": f"{python.parent}:{os.environ['PATH']}",
        "HF_HOME": str(tmp_path / "hub"),
        "ZLB_STATE_DIR": str(tmp_path / "state"),
    }
    subprocess.run([python, "-c", "import embedding_model"], env=variables, cwd=root / "examples", check=True)
    pip, *commands = read_blocks(root)[2].splitlines()
    assert pip.startswith("pip install ")
    script = "\n".join(["ip link set lo up", *commands, 'python -c "$0" "$(jobs -p %1)"'])
    variables["HF_HUB_OFFLINE"] = "1"
    said = subprocess.check_output(
        [*ISOLATED, "bash", "-ec", script, ASK_API], env=variables, cwd=root / "examples", text=True
    )
    assert "equal: 300" in said
    assert said.count("serving the tasks embed") == 2
