"""The peer process, which lends this machine to a grid.

It sits above the capability packages because it runs all kinds of work in one set of slots, under one idle policy.
Read `run_peer.py` first.
"""
