"""Runs compiled loops over a range, and confirms their candidates with hashlib. Start with `numba_search.py`."""
