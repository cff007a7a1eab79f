"""A kernel has Python's hits also if its program has replaced a standard function, or shadows a standard module."""

import builtins
import hashlib
import json
import math
import random
import subprocess
import sys

import cloudpickle
import numpy
import pytest

import zlb
from tests.kernels import text_kernels
from tests.kernels.text_kernels import draw, list_hits, play
from tests.modes.kernels import player
from zlb.calls.sent_kernel import SentKernel
from zlb.kernels.copies.changed_libraries import find_replaced
from zlb.search.copies.kernel_snapshots import take_snapshot

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled

COMPARE = """
import numpy, zlb

def compare(function):
    found = zlb.kernel(function).prepare({}).search(0, 40, numpy.zeros(1, "u1"), 99)
    results = {hit.n: int.from_bytes(hit.digest) for hit in found.hits}
    print(results == {n: function(n) for n in range(40) if function(n)})
"""
EARLY_CHANGES = {
    "md5 = hashlib.md5; hashlib.md5 = lambda data: md5(b'salt' + data)": "hashlib.md5(b'%d' % n).digest()[0]",
    "hashlib.sha1 = hashlib.sha3_512": "hashlib.sha1(b'%d' % n).digest()[0]",
    "": "hmac.digest(b'key', b'%d' % n, hashlib.sha1)[0]",
    "zlib.crc32 = zlib.adler32": "zlib.crc32(b'%d' % n)",
    "builtins.round = functools.wraps(round)(lambda x: int(x + 0.5))": "round(n / 2)",
    "math.ceil = int": "math.ceil(n / 2)",
    "pack = struct.pack; struct.unpack = lambda _, data: [data[0]]": "struct.unpack('>H', pack('>H', n))[0]",
}


def run(folder, source):
    (folder / "program.py").write_text(source)
    return subprocess.check_output([sys.executable, str(folder / "program.py")], text=True).split()


def test_a_function_that_is_replaced_before_the_first_search_is_not_taken_for_the_original(tmp_path):
    head = "import builtins, functools, hashlib, hmac, math, struct, zlib"
    calls = [f"compare(lambda n: {expression})" for expression in EARLY_CHANGES.values()]
    assert run(tmp_path, "\n".join([head, COMPARE, *EARLY_CHANGES, *calls])) == ["True"] * len(calls)


def test_a_module_of_the_user_is_not_taken_for_the_standard_one(tmp_path):
    (tmp_path / "hmac.py").write_text("def digest(key, message, name):\n    return key + message")
    call = "compare(lambda n: hmac.digest(b'key', b'%d' % n, 'md5')[3])"
    assert run(tmp_path, f"import hmac\n{COMPARE}\n{call}") == ["True"]


def test_a_search_imports_no_file_of_the_user_that_has_a_standard_name(tmp_path):
    for name in "bisect", "hmac", "json", "numbers", "random":
        (tmp_path / f"{name}.py").write_text("raise SystemExit(9)")
    program = "import zlb\nprint(len(zlb.kernel(lambda n: n == 7).prepare({}).warnings))"
    assert run(tmp_path, program) == ["0"]


def test_a_worker_imports_no_such_file_for_a_sent_kernel(tmp_path):
    (tmp_path / "bisect.py").write_text("raise SystemExit(9)")
    sent = cloudpickle.dumps(SentKernel(zlb.kernel(lambda n: n == 7), {}, is_compared=False))
    assert run(tmp_path, f"import pickle\nprint(pickle.loads({sent!r})(0, 9, 9, ())[1][0][0])") == ["7"]


def test_all_original_functions_are_recognised(tmp_path):
    program = "from zlb.kernels.functions.compiler import program, registry\nprint(*registry.list_replaced())"
    assert run(tmp_path, program) == []


def spell_with_blank(encoder, value, encode=json.JSONEncoder.encode):
    return f" {encode(encoder, value)}"


@pytest.mark.parametrize(
    ("owner", "name", "value", "expression"),
    [
        (json, "_default_encoder", json.JSONEncoder(indent=1), "len(json.dumps({'a': n}))"),
        (json.dumps, "__kwdefaults__", json.dumps.__kwdefaults__ | {"indent": 1}, "len(json.dumps([n]))"),
        (json.JSONEncoder, "encode", spell_with_blank, "len(json.dumps({'a': n, 'b': 1}))"),
        (random.Random, "_randbelow", lambda _, limit: limit // 2, "random.Random(n).randint(1, 99)"),
        (random.seed.__self__, "_randbelow", lambda limit: limit // 2, "random.seed(n) or roll(99)"),
        (hashlib, "md5", hashlib.sha3_512, "hmac.digest(b'key', b'%d' % n, hashlib.md5)[0]"),
        (math, "floor", math.ceil, "random.Random(n).choices(range(99))[0]"),
        (builtins, "abs", lambda x: 5 if x == 12 else max(x, -x), "math.gcd(n, 12)"),
    ],
    ids=["encoder", "defaults", "encode", "class", "generator", "hash", "floor", "abs"],
)
def test_a_change_within_a_library_has_only_the_effect_that_it_has_in_python(
    monkeypatch, owner, name, value, expression
):
    if owner is random.seed.__self__:
        monkeypatch.setitem(vars(owner), name, value)
    else:
        monkeypatch.setattr(owner, name, value)
    play(f"return {expression}", count=9, vectors="scalar")


def test_a_default_for_all_encoders_leaves_plain_data_compiled(monkeypatch):
    monkeypatch.setattr(json.JSONEncoder, "default", lambda _, value: vars(value))
    assert play("return len(json.dumps({'a': n}))", count=9, vectors="scalar")["left"] == 0
    play("return len(json.dumps(Sealed(n)))", count=9, vectors="scalar")


@pytest.mark.parametrize(
    ("owner", "name", "value"),
    [(hashlib, "md5", hashlib.sha3_512), (json, "_default_encoder", json.JSONEncoder(indent=1))],
    ids=["function", "encoder"],
)
def test_a_kernel_that_uses_a_changed_library_stays_in_its_process(tmp_path, monkeypatch, owner, name, value):
    """Another would import the library afresh."""
    monkeypatch.setattr(owner, name, value)
    for text, stays in ("hashlib.md5(json.dumps(n).encode())", True), ("n", False):
        snapshot = take_snapshot(player.load_puzzle(draw(f"return not {text}"), tmp_path))
        assert ("has replaced" in snapshot.tie) == stays


SHIMS = [
    "hashlib.md5 = functools.partial(hashlib.md5, usedforsecurity=False)",
    "md5 = hashlib.md5\ndef shim(data): return md5(data, usedforsecurity=False)\nhashlib.md5 = shim",
]


@pytest.mark.parametrize("shim", SHIMS)
def test_a_wrapper_around_a_hash_is_compiled(tmp_path, shim):
    kernel = "@zlb.kernel\ndef puzzle(n): return hashlib.md5(b'%d' % n).digest()[0] < 9"
    search = "search = puzzle.prepare({}); found = search.search(0, 999, numpy.zeros(1, 'u1'), 999)"
    verdict = "print(not search.warnings, [n for n, _ in found.hits] == list(filter(puzzle, range(999))))"
    source = f"import functools, hashlib, numpy, zlb\n{shim}\n{kernel}\n{search}\n{verdict}\n"
    assert run(tmp_path, source) == ["True", "True"]


def test_a_replaced_function_that_the_kernel_does_not_use_costs_no_cores(tmp_path, monkeypatch):
    monkeypatch.setattr(hashlib, "sha1", hashlib.sha3_512)
    search = player.load_puzzle(draw("return not id(hashlib.md5(b''))"), tmp_path).prepare({})
    assert (
        list_hits(search, 0, 9) == [] and search.is_mostly_python and "one core" not in str(search.warnings)
    )


def test_a_librarys_cython_function_is_not_taken_for_a_substitute():
    def seeded(n):
        numpy.random.seed(n)
        return numpy.random.random()

    seeded(1)
    assert find_replaced([seeded]) == ""
