"""Addresses, work and a minimal Stratum miner, written without zlb's own Stratum code."""

import itertools
import json
from hashlib import sha256
from typing import Any

from zlb.protocols.mining.headers import HeaderTemplate

ALICE = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
BOB = "mipcBbFg9gMiCh81Kj8tqqdgoZub1ZJRfn"
OPERATOR = "2MzQwSSnBHWHqSAqtTVQ6v47XtaisrJa1Vc"
MAINNET = "bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4"
WORK = HeaderTemplate(
    bytes(range(32)), b"before", b"after", (bytes(range(1, 33)),), 0x20000000, 0x1D00FFFF, 1_800_000_000
)
EASY = 1e-8
"""A difficulty that takes about 43 hashes."""


def line(method: str, *params: object, number: object = 1) -> bytes:
    return json.dumps({"id": number, "method": method, "params": params}).encode() + b"\n"


def answer(number: object, result: object, error: object = None) -> bytes:
    return json.dumps({"id": number, "result": result, "error": error}).encode() + b"\n"


def parse_lines(data: bytes) -> list[dict[str, Any]]:
    return [json.loads(text) for text in data.splitlines()]


def share_difficulty(job: list[Any], extranonce1: str, share: list[str]) -> float:
    """Judge the parameters of `mining.submit` by those of `mining.notify`."""

    def double(data: bytes) -> bytes:
        return sha256(sha256(data).digest()).digest()

    _, _, extranonce2, time, nonce, *rolled = share
    root = double(bytes.fromhex(job[2] + extranonce1 + extranonce2 + job[3]))
    for sibling in job[4]:
        root = double(root + bytes.fromhex(sibling))
    version = int(job[5], 16) | int(rolled[0] if rolled else "0", 16)
    words = f"{version:08x}{job[1]}{time}{job[6]}{nonce}"
    fields = b"".join(bytes.fromhex(words[at : at + 8])[::-1] for at in range(0, len(words), 8))
    return 0xFFFF * 2**208 / int.from_bytes(double(fields[:36] + root + fields[36:]), "little")


def find_share(
    job: list[Any], extranonce1: str, user: str, extranonce2: int = 0, *rolled: str, valid: bool = True
) -> list[str]:
    shares = ([user, job[0], f"{extranonce2:016x}", job[7], f"{n:08x}", *rolled] for n in itertools.count())
    return next(share for share in shares if (share_difficulty(job, extranonce1, share) >= EASY) == valid)
