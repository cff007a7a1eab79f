"""The tracker process, its SQLite storage and its blocking client.

Raft and the registry are pure (`protocols/raft`, `protocols/tracker`), so this package only has to make their records
durable in order. Read `run_tracker.py` first, then `raft_store.py`.
"""
