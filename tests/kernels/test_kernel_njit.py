"""Hash functions in functions that numba compiles, against hashlib; and who pays for numba."""

import hashlib
import os
import subprocess
import sys
from random import Random
from typing import Any

import numpy as np
import pytest
from numba import njit
from numba.core.errors import TypingError

from zlb.kernels.hashes.numba_functions import sha1, sha256, sha256_batch
from zlb.kernels.targets.native import choose_for_trials

pytestmark = pytest.mark.slow  # each way through the CPU is compiled

MESSAGES = [Random(size).randbytes(size) for size in range(200)]
ELSEWHERE = """
import hashlib
import numpy as np
from numba import njit
from zlb.kernels.hashes.numba_functions import sha256
print(bytes(njit(lambda message: sha256(message))(np.zeros(3, np.uint8))) == hashlib.sha256(bytes(3)).digest())
"""


@njit
def all_of(message: Any) -> Any:
    """What each function makes of a message, and one of what another has made."""
    return sha1(message), sha256(message), sha256(sha256(message)), sha256(message[1:])


def by_hashlib(message: bytes) -> tuple[bytes, ...]:
    digest = hashlib.sha256(message).digest()
    return (
        hashlib.sha1(message).digest(),
        digest,
        hashlib.sha256(digest).digest(),
        hashlib.sha256(message[1:]).digest(),
    )


@pytest.mark.sampled(2)
@pytest.mark.parametrize("function", [all_of, all_of.py_func], ids=["compiled", "called from Python"])
def test_digests_are_those_of_hashlib(function: Any) -> None:
    for message in MESSAGES:
        digests = function(np.frombuffer(message, np.uint8))
        assert tuple(map(bytes, digests)) == by_hashlib(message), len(message)


def test_a_cpu_that_numba_is_told_to_compile_for_may_lack_instructions() -> None:
    environment = {**os.environ, "NUMBA_CPU_NAME": "generic", "NUMBA_CPU_FEATURES": ""}
    ended = subprocess.run(
        [sys.executable, "-c", ELSEWHERE],
        env=environment,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert (ended.returncode, ended.stdout) == (0, "True\n"), ended.stderr


@njit(nogil=True)
def compiled_batch(messages, digests):
    sha256_batch(messages, digests)


BATCHES = pytest.mark.parametrize("batch", [compiled_batch, sha256_batch], ids=["compiled", "Python"])


@pytest.mark.sampled(2)
@BATCHES
def test_batches_of_any_shape_agree_with_hashlib(batch):
    rng = np.random.default_rng(1)
    for size in range(200):
        count = (0, 1, 3, 17, 64, 65, 131)[size % 7 - 3]
        messages = rng.integers(256, size=(count, size), dtype=np.uint8)
        guarded = np.zeros((count + 1, 32), np.uint8)
        digests = guarded[:-1]
        for source in (messages, digests):
            expected = [hashlib.sha256(bytes(row)).digest() for row in source]
            batch(source, digests)
            assert list(map(bytes, digests)) == expected, size
        assert not guarded[-1].any()


@pytest.mark.skipif(
    not any(variant.sha for variant in choose_for_trials(sha256=True)),
    reason="not applicable: this CPU has no SHA instructions, so the test above is the same",
)
def test_batches_without_sha_instructions():
    """In a new process: numba compiles the function once."""
    code = "import runpy, sys; t = runpy.run_path(sys.argv[1]); t[sys.argv[2]](t['compiled_batch'])"
    command = [sys.executable, "-c", code, __file__, test_batches_of_any_shape_agree_with_hashlib.__name__]
    assert (
        subprocess.call(command, env=os.environ | {"ZLB_SIMD": choose_for_trials(sha256=False)[0].name}) == 0
    )


@pytest.mark.sampled(2)
@BATCHES
def test_batches_take_slices_and_refuse_unsuitable_arrays(batch):
    messages, digests = np.arange(40, dtype=np.uint8).reshape(4, 10), np.zeros((4, 32), np.uint8)
    batch(messages[::-1, 2:7], digests)
    assert bytes(digests[3]) == hashlib.sha256(bytes(range(2, 7))).digest()
    with pytest.raises(ValueError, match="shape"):
        batch(messages, digests[1:])
    with pytest.raises(ValueError, match="contiguous"):
        batch(messages[:, ::2], digests)
    with pytest.raises((TypeError, TypingError), match="two-dimensional uint8"):
        batch(messages[0], digests)
