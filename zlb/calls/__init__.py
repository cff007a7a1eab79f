"""Runs Python functions in worker processes, on this machine or on peers.

User code is unpickled only in worker processes and in the submitter, so it cannot crash a peer. Short calls are
batched to amortise the round trip. Read `call_queue.py` first.
"""
