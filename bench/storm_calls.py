"""The Python program of the storm. Usage: storm_calls.py SEED ENDPOINT... It fails unless every result is right."""

import hashlib
import json
import random
import sys
import time

import zlb
from zlb.core.errors import ExitCode

CALLS = 20
RETRIES = 100
"""The storm may hit one call many times."""


def transform(data: bytes) -> bytes:
    time.sleep(0.1)
    return hashlib.shake_128(data).digest(len(data))


def main(seed: str, *endpoints: str) -> None:
    rng = random.Random(seed)
    inputs = [rng.randbytes(rng.choice((10, 10, 1_000, 100_000))) for _ in range(CALLS)]
    try:
        with zlb.Grid(*endpoints) as connection:
            grid = connection.options(retries=RETRIES)
            futures = [grid.submit(transform, data) for data in inputs[::2]]
            results = [*grid.map(transform, inputs[1::2]), *(future.result() for future in futures)]
    except (zlb.Unreachable, zlb.Refused, zlb.JobFailed) as error:
        # The peers that run functions may all be down, at the start or for longer than calls wait.
        if isinstance(error, zlb.JobFailed) and "all peers have been gone" not in str(error):
            raise
        print(error, file=sys.stderr)
        sys.exit(ExitCode.UNREACHABLE)
    assert results == [hashlib.shake_128(data).digest(len(data)) for data in inputs[1::2] + inputs[::2]]
    print(json.dumps({"event": "done"}))


if __name__ == "__main__":
    main(*sys.argv[1:])
