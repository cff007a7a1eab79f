"""Searches for integers whose message has a given kind of digest. Start with `searching/numba_search.py`.

```
 puzzles/      what is searched for: candidates, a chain of hashes, and a test
 functions/    the hash functions, each written once as in its standard
 codegen/      turns a puzzle and its functions into a loop of LLVM vector code
 searching/    runs that code over a range, and confirms what it proposes with hashlib
```

Four modules stay beside them, because programs or other releases' pickles name them. `kernel.py` and `bitcoin.py` are
the kernels that jobs name, `puzzle.py` reads their parameters, and `numba_functions.py` offers the hashes to users' own
numba code.

A hash is written against abstract word operations. Run on integers, that code computes a digest. Run by `codegen/`, it
emits vector code for one message layout, with everything that does not depend on the integer hoisted out of the loop.
So zlb needs no C compiler, and no hand-written code for each hash and CPU.

Searches begin by calling a generated loop directly, which saves numba's start-up time. A peer loads numba once a
SHA-256 search has hashed for a few seconds (`drivers/numba_loader.py`), and then moves such searches to the numba
kernel, unless they look for a list of digests or a CPU variant was chosen. `ZLB_SIMD=numba` uses it from the start.

The rounds are generated in both cases, for two reasons. A round adds its terms in the order in which they become known,
so that the CPU waits as little as possible for the previous round; numba reorders additions, which gives the same
digest more slowly. And numba compiles only for the host CPU, which prevents testing other variants.
"""
