"""The nonce that gives `ada/NONCE` the lowest SHA-256.

    zlb submit --prefix ada/ --best --range 0:1T --timeout 1m

Run as a script, it compares a short search with a plain loop.
"""

import hashlib

import zlb


def digest(n: int) -> bytes:
    return hashlib.sha256(b"ada/%d" % n).digest()


if __name__ == "__main__":
    numbers = range(1_000_000)
    with zlb.Grid() as grid:
        (best,) = grid.search("sha256", numbers, until="best", prefix="ada/").result()
    assert best.n == min(numbers, key=digest)
    print(best.n, best.digest.hex())
