"""Translates a Python function of one integer to LLVM IR, so that it gives Python's result or none.

A compiler with machine integers, such as numba, wraps where Python would grow. Checking each operation for overflow is
exact, but fails on hashes and random generators, which overflow on purpose and then mask. Big integers everywhere are
slow. So this compiler knows an interval for each integer, and uses as many words as that needs. Where the interval is
too wide, an overflow only marks the result as *cut*. A mask removes the mark, because the low bits of a sum or a
product depend only on the low bits of its operands.

Compiled code changes nothing outside its own memory, so at any point it can *give up*, and Python computes that
integer from the start. It does so when it needs the whole of a cut value, when Python would raise an exception, and
at any construct that is not translated. It returns the number of the `Reason`, with which `loop_choice.py` can widen
the operations that overflowed.

docs/internals/compiler.md follows one kernel through it. From the bottom up:

    values.py        the types that are inferred, and how two of them join
    code.py          basic blocks and instructions as text; giving up
    opaque.py        keeps a GPU's words at 32 bits
    plans.py         what a search asks for: widths, text, lanes
    registry.py      which function translates which built-in one
    routines.py      the rounds of hashes, as functions of their own; sha_routines.py uses the SHA instructions
    byte_sources.py  where the bytes of texts come from
    flow.py          branches and loops, which join the variables' types
    integers.py      Python's integers; division.py divides them, and modular.py serves `pow(a, b, m)`
    floats.py        floats, and the C library's functions for them
    constants.py     the user's globals as values and tables
    memory.py        the lists and arrays that a kernel makes
    sequences.py     tuples, ranges, lists and arrays; iterators.py has the generators that are kept
    fields.py        the fields of objects and dicts; stores.py says which of a global's may be variables
    objects.py       attributes and methods; data_classes.py has the generated ones
    dicts.py         dicts with constant keys
    global_lists.py  the global lists in which a kernel stores
    text/            strings, bytes and hashes
    twister.py       seeded `random`
    library.py       built-in functions that are written in Python, and translated like the user's
    numbers.py       operators on numbers, including NumPy's; operators.py has those on other types
    intrinsics.py    the other built-in functions
    scopes.py        names
    expressions.py   the walk over the syntax tree, with statements.py, generators.py and calls.py
    candidates.py    the word or the tuple that an index stands for
    recursion.py     functions that call themselves, as loops
    program.py       repeats that walk until no type changes
    vectors/         rewrites the result, so that each lane of a vector tests one integer
    module.py        adds the search loop; threads.py does that for a GPU, and budget.py bounds its loops
"""

from zlb.kernels.functions.standard_modules import import_standard_modules

import_standard_modules()
