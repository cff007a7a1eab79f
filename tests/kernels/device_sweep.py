"""Compares the loops of a device with hashlib, and prints one line for each. Usage: device_sweep.py DRIVER GROUP

It is a program, so that it can run under Oclgrind. A `wide` case tries each word that a loop can iterate over.
"""

import os
import random
import sys
import time
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from zlb.kernels import load_kernel
from zlb.kernels.devices.launches import Pipeline
from zlb.kernels.devices.runtimes import list_devices, open_device
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.gpu import search as device_search
from zlb.kernels.hashes.gpu.range_run import RangeRun
from zlb.kernels.interface import Pattern

SAMPLES = Pattern(15, 5), Pattern(0xF0, 0x70), Pattern(0x8000_0003, 2), Pattern(0xFF00_0000, 0)
HEADER = {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin", "difficulty": 5}
ONE_DIGEST = {"digest": None}
"""That of an integer in the range."""
LIST = {"digests": None}
"""Those of every seventh integer in the range."""
MASK = {"encoding": "mask:x?u?l?l?l-literal-?d?h?s?d!"}


class Case(NamedTuple):
    kernel: str
    params: dict
    start: int = 10**9 - 7 + 10**6
    count: int = 2500
    fuses_rotations: bool = False
    is_wide: bool = False


def draw_case(rng):
    kernel = rng.choice([name for name in HASHES if name != "keccak256"])
    encoding = rng.choice(["dec", "hex", "u32le", "u32be", "u64le", "u64be", "dec:30", "[01]:40", "[!-~]:6"])
    params = {"encoding": encoding, "prefix": rng.randbytes(rng.randrange(300))}
    params["suffix"] = rng.randbytes(rng.choice([0, 0, 3, 50, 200]))
    if rng.random() < 0.4:
        params["then"] = rng.choice(["", "hex,"]) + rng.choice(["md5", "sha256", "sha512", "sha3_256"])
    goals = [
        ONE_DIGEST,
        LIST,
        {"digest": "?a...7"},
        {"difficulty": 6, "match": rng.choice(["leading", "bitcoin"])},
    ]
    params |= rng.choice(goals)
    if kernel != "hash160":
        params["times"] = rng.choice([1, 1, 1, 2, 4])
    return Case(kernel, params, rng.randrange(10**6, 2**32 - 10**4), fuses_rotations=rng.random() < 0.5)


GROUPS = {
    "layouts": [
        Case("md5", {"difficulty": 4}, 99_000, 2000),
        Case("md5", {"difficulty": 1}, count=8000),
        Case("md5", {"difficulty": 5, "encoding": "hex", "match": "leading"}, 2**64 - 2500),
        Case("md5", {"at_least": b"\xf8" + bytes(15), "encoding": "[a-z]:4-6"}, 26**4 + 26**5 - 1000),
        Case("md5", {"digest": "?a...7", "encoding": "u64le", "prefix": b"p" * 126}, 2**32 - 1000),
        Case("md5", {"difficulty": 4, "times": 7, "suffix": b"s" * 130}),
        Case("md5", ONE_DIGEST | {"encoding": "[a-z]:7"}, 26**3 * 676 * 5 - 9000, 20000, is_wide=True),
        Case("sha1", {"difficulty": 5, "prefix": b"p" * 57}, is_wide=True),
        Case("sha1", ONE_DIGEST),
    ],
    "hashes": [
        Case("sha256", ONE_DIGEST, fuses_rotations=True),
        Case("sha256d", HEADER | {"versions": 8}, 2**34 - 1001, fuses_rotations=True),
        Case("sha512", {"target": b"\x07" + bytes(63), "match": "leading"}),
        Case("sha3_256", {"difficulty": 5}),
        Case("blake2b", {"difficulty": 5}),
        Case("hash160", {"difficulty": 5}),
    ],
    "puzzles": [
        Case("md5", LIST | MASK | {"then": "hex,md5"}, is_wide=True),
        Case("sha1", ONE_DIGEST | MASK | {"then": "sha512"}),
        Case("blake2b-160", LIST | {"times": 6, "then": "hex,sha1"}),
        Case("md5", ONE_DIGEST | {"then": "hex,sha256"}, fuses_rotations=True),
    ],
    "generations": [
        Case("md5", LIST | MASK | {"times": 3, "suffix": b"s" * 70, "then": "hex,md5"}),
        Case("sha1", ONE_DIGEST),
        Case("sha256", {"difficulty": 5}),
        Case("blake2b", {"difficulty": 5}),
    ],
    "small": [
        Case("md5", {"difficulty": 3, "times": 3, "suffix": b"s" * 70}, count=300),
        Case("md5", ONE_DIGEST | {"encoding": "[a-z]:5"}, 26**4 - 150, 300, is_wide=True),
        Case("sha1", {"difficulty": 0}, count=4096),
        Case("sha256d", HEADER | {"versions": 4}, 2**34 - 100, 100, fuses_rotations=True),
        Case("blake2b", {"difficulty": 3, "prefix": b"p" * 200}, count=100),
    ],
    "more": [
        Case("keccak256", {"difficulty": 4, "prefix": b"p" * 133, "suffix": b"s" * 140}, count=300),
        Case("blake2b", {"difficulty": 4, "prefix": b"p" * 250, "suffix": b"s" * 260, "times": 3}),
        Case("sha256", ONE_DIGEST),
        Case("sha256d", HEADER, 2**32 - 2500),
    ],
}
# Mesa takes up to a minute to compile one chain, so all of these together would outlast a test's time limit.
DRAWN = {
    f"drawn-{first}": [draw_case(random.Random(seed)) for seed in range(first, first + 4)]
    for first in range(0, 20, 4)
}
GROUPS |= DRAWN
NIGHTLY = "hashes", "more", *DRAWN


def search_on_cpu(kernel, params, case, patterns, simd):
    os.environ["ZLB_SIMD"] = simd
    flag = np.zeros(1, np.uint8)
    return kernel.prepare(params).search(case.start, case.start + case.count, flag, 4096, patterns)


def compare(pipeline, target, case, oracles):
    kernel = load_kernel(case.kernel)
    params = case.params
    patterns = SAMPLES
    if params.get("digest", "") is None:
        others = {name: value for name, value in params.items() if name != "digest"}
        (digest,) = kernel.puzzle(others | {"difficulty": 0}).digests([case.start + case.count - 2])
        params = others | {"digest": digest}
        patterns = ()
    if "digests" in params:
        others = {name: value for name, value in params.items() if name != "digests"}
        planted = range(case.start, case.start + case.count, 7)
        params = others | {"digests": kernel.puzzle(others | {"difficulty": 0}).digests(planted)}
    expected = [search_on_cpu(kernel, params, case, patterns, simd) for simd in oracles]
    assert expected[0].hits, case
    for number in range(1 + case.is_wide):
        device_search.choose_loop = lambda loops, size, number=number: loops[number]
        fuses = case.fuses_rotations or target.fuses_rotations
        search = device_search.DeviceSearch(kernel.puzzle(params), replace(target, fuses_rotations=fuses))
        found = pipeline.finish(RangeRun(search, case.start, case.start + case.count, 4096, patterns)).found
        print("equal" if all(found == each for each in expected) else f"DIFFERENT {case}", flush=True)


def compare_far_offsets(device, target):
    """Try a sliver of launches with over 2**32 integers: 64 places of each line, and one column of each row."""
    for encoding, number, n in (
        ("mask:" + "?a" * 8, 1, 90 * 95**4 + 7),
        ("[a-z0-9]:8", 0, 3_400_000 * 36**2),
    ):
        kernel = load_kernel("md5")
        (digest,) = kernel.puzzle({"encoding": encoding, "difficulty": 0}).digests([n])
        search = device_search.DeviceSearch(kernel.puzzle({"encoding": encoding, "digest": digest}), target)
        device_search.choose_loop = lambda loops, size, number=number: loops[number]
        planner = SimpleNamespace(find_size=lambda loop: 2**33, request=lambda loop: True)
        order = search.make_order(range(5, n + 1), (), planner)
        arguments = order.make_arguments(1)
        if number:
            arguments = arguments._replace(items=64)
        else:
            arguments.scalars[5] = 1  # the columns of a run
        launch = device.launch(device.compile(order.loop.program), order.loop, arguments)
        while not launch.is_done:
            time.sleep(0.01)
        print("equal" if n - 5 in launch.take_offsets() else f"DIFFERENT {encoding}", flush=True)


def main(driver, group):
    info = next(info for info in list_devices(sys.exit) if driver == info.name or driver in info.driver)
    device = open_device(info)
    if group == "far":
        compare_far_offsets(device, info.target)
        return
    if group == "small":
        device_search.PROOF_COUNT = 32  # Oclgrind interprets
    device_search.RECORDS_MAX = 10**9  # so that frequent hits overflow the buffer
    device.items_wanted = 64  # so that work items iterate, as they do in long launches
    pipeline = Pipeline(device)
    pipeline.request = lambda loop: True  # so that it waits for the chosen loop, and compiles no other
    for case in GROUPS[group]:
        compare(pipeline, info.target, case, ["hashlib", "llvmlite"] if group in NIGHTLY else ["hashlib"])


if __name__ == "__main__":
    main(*sys.argv[1:])
