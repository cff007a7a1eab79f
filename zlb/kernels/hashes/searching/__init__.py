"""Runs compiled loops over a range. Start with `numba_search.py`.

`search.py` chooses the loop, and confirms its candidates with hashlib. `loop_proof.py` checks that it misses none.
"""
