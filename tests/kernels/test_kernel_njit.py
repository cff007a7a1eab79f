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

from zlb.kernels.hashes.numba_functions import sha1, sha256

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
