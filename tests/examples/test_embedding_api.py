"""The first example of the guide to tasks, as printed. It downloads a model and the extra `test-models`."""

import os
import re
import subprocess

import pytest

from tests.docs.test_guides import ISOLATED
from tests.examples.test_embed_texts import install

CHECK = """
import json, os, signal, sys, urllib.request
from concurrent.futures import ThreadPoolExecutor
import embedding_model

def check(number):
    if number == 100:
        os.kill(int(sys.argv[1]), signal.SIGTERM)
    with urllib.request.urlopen(f"http://127.0.0.1:8000/embed?text=cat{number}") as answer:
        return json.load(answer) == embedding_model.embed(f"cat{number}").tolist()

print("equal:", sum(ThreadPoolExecutor(8).map(check, range(300))))
"""


def read_blocks(root):
    return re.findall(
        r"^```\w+\n(.*?)^```", (root / "docs/guides/tasks.md").read_text(), re.MULTILINE | re.DOTALL
    )


def test_the_guide_shows_the_code_of_the_example(root):
    for name, block in zip(("embedding_model", "embedding_api"), read_blocks(root), strict=False):
        assert (root / f"examples/{name}.py").read_text().endswith(f'"""\n\n{block}')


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
        [*ISOLATED, "bash", "-ec", script, CHECK], env=variables, cwd=root / "examples", text=True
    )
    assert "equal: 300" in said
    assert said.count("serving the tasks embed") == 2
