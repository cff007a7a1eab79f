"""Searches for integers whose message has a given kind of digest.

A puzzle is candidates (`encoding`), a chain of hashes (`chain`) and a test (`matching`).

Each hash is written once, in Python, against abstract word operations (`words`). Run on integers, that code computes a
digest; run on `partial_evaluation`, it emits LLVM vector code for one message layout, with everything that does not
depend on the integer hoisted out of the loop. So zlb needs no C compiler and no hand-written code per hash and CPU.
Compiled code only proposes candidates, and hashlib confirms them; `loop_proof.py` checks that it misses none. Read
`search.py` first, then `search_loop.py`; `early_reject.py` and `bit_slices.py` are optional shortcuts, and
`registry.py` says how to add a hash.

Peers search SHA-256 with the numba kernel in `numba_search.py`. Other searches call the generated loop directly, which
saves numba's start-up time. The rounds are generated in both cases, because numba reorders additions, and compiles only
for the host CPU, which prevents testing other variants.
"""
