"""Runs range searches: in this process, on peers or at trackers.

The decisions are made in `protocols/search`. This package connects them to kernels, sockets and files, and reports the
same events wherever a job runs. Read `start.py` first.
"""
