"""Searches for integers whose message has a given kind of digest.

Each hash is written once, in Python, against abstract word operations (`words`). Run on integers, that code computes a
digest; run on `partial_evaluation`, it emits LLVM vector code for one message layout, with everything that does not
depend on the integer hoisted out of the loop. So zlb needs no C compiler and no hand-written code per hash and CPU.
Compiled code only proposes candidates, and hashlib confirms them; `loop_proof.py` checks that it misses none. Read
`search.py` first, then `search_loop.py`; `early_reject.py` and `bit_slices.py` are optional shortcuts, and
`registry.py` says how to add a hash.

Hash loops use LLVM directly. numba adds start-up time and memory, reorders additions, and compiles only for the host
CPU, which prevents testing other variants.
"""
