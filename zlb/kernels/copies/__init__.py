"""A search has its kernel and globals as they were when it began, in every process.

So the kernel is copied with all of the user's code and data that it reaches. Threads, workers and the confirmation of
hits load that one copy. `search/copies/` makes it, and decides what happens if there can be none.

    kernel_copy.py        the copy, and how it is loaded
    snapshot.py           what a search holds: the copy, or the reason why there is none
    rebuilding.py         the functions that its pickle calls
    plain_tables.py       large tables that need no hooks of the pickler
    bulk_selection.py     filters the objects of such a table
    buffers.py            arrays and their views
    filled_caches.py      the entries of a `functools.cache`
    stand_ins.py          keep the order of sets and the default `repr`; refuse a `hash` that would differ
    process_ties.py       code that would compute something else in another process
    set_order.py          one such tie: the order of a set that the kernel makes
    changed_libraries.py  another: a library's function that the program has replaced
    library_marks.py      refuses a process whose libraries have other constants or aliases
    change_watch.py       notices a change to what was not copied
    versions.py           tells whether an installed kernel is the same elsewhere, so that it needs no copy
    variable_digests.py   digests the variables that a kernel reaches
    user_modules.py       finds the user's modules among those that it imports
"""
