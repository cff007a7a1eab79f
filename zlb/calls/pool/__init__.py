"""Starts and supervises worker processes, in a peer or a local grid. Read `worker_pool.py` first."""
