"""Searches with a user's function of one integer. Plain Python is the specification; compiling only changes the speed.

Read `search.py` first:

    search.py        runs compiled code, lets Python compute what that leaves, and compiles again if that pays
    plain_search.py  its substitute where the compiler's packages are missing
    user_function.py what a result means, and where an exception comes from
    sources.py       the text of a function, checked against the code that is loaded
    references.py    the globals and helpers that it refers to
    compiler/        translates that text to LLVM's language
    loops.py         what the search asks of compiled code
    native_loop.py   optimises, caches and calls the translation
    numba_loop.py    the second choice, for kernels that need numba; the other numba_*.py serve it
"""
