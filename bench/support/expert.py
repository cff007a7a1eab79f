"""The expert that `serving.py` has zlb and Ray Serve serve: a float32 MLP of 1024 x 4096 x 1024."""

import numpy as np

WIDTH, HIDDEN = 1024, 4096
BATCH = 32
_rng = np.random.default_rng(0)
FIRST = _rng.standard_normal((WIDTH, HIDDEN), np.float32) / WIDTH**0.5
SECOND = _rng.standard_normal((HIDDEN, WIDTH), np.float32) / HIDDEN**0.5


def compute(rows: list[np.ndarray]) -> list[np.ndarray]:
    hidden = np.maximum(np.stack(rows) @ FIRST, 0)
    return list(hidden @ SECOND)
