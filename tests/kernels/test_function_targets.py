"""Keys, codings, recursion, sets and stored lists are also compiled for GPUs and browsers."""

import hashlib
from contextlib import closing

import pytest

import zlb
from tests.kernels.text_kernels import draw
from tests.modes.kernels import browsers, gpus
from tests.support.node_tab import NODE, NodeTab
from zlb.drivers.devices.kernel_search import DeviceKernelSearch

pytestmark = pytest.mark.slow
BODIES = {
    "recursion": "return weigh([n % 9, n % 5]) + next((one for one in SPARSE if one > n % 99), 0)",
    "codings": "return fold(base64.b64encode(spell(n % 999).encode('utf-16')))",
    "a set that changes": "seen = {n % 300}\nseen.add(n * n % 300)\nreturn len(seen)",
    "a stored list": "GRID[1][0] = n\nreturn sum(GRID[1])",
    "keccak": "return keccak.new(data=b'%d' % n, digest_bits=256).digest()[0]",
    "pbkdf2": "return hashlib.pbkdf2_hmac('sha1', b'%d' % n, KEY, 50, 32)[25]",
}
CASES = [name if name == "recursion" else pytest.param(name, marks=pytest.mark.nightly) for name in BODIES]
COMPILED = {"fault": "", "warnings": [], "left": 0}


def draw_case(name):
    if name == "keccak":
        pytest.importorskip("Cryptodome")
    return draw(BODIES[name], 10**9)


@pytest.mark.parametrize("name", CASES)
def test_a_gpu_has_pythons_results(device, monkeypatch, name):
    gpus.improve_at_once(monkeypatch.setattr)
    assert gpus.play(draw_case(name), device) == COMPILED


@pytest.mark.skipif(NODE is None, reason="node is not installed")
@pytest.mark.parametrize("name", CASES)
def test_a_browser_has_pythons_results(monkeypatch, name):
    browsers.improve_at_once(monkeypatch.setattr)
    with closing(NodeTab()) as tab:
        assert browsers.play(draw_case(name), tab) == COMPILED


def test_a_gpu_declines_a_key_beyond_its_budget(device):
    kernel = zlb.kernel(lambda n: hashlib.pbkdf2_hmac("sha256", b"%d" % n, b"", 1000)[0] == 0)
    outcome = DeviceKernelSearch(kernel, {}, device).search(0, 0, bytearray(1), 1)
    assert outcome.obstacle.endswith("zlb cannot compile so many iterations of PBKDF2 for a GPU")
