"""Finds a kernel whose integers depend on each other, so that they must run in order. Start with `carried_state.py`.

The interpreter. Each file uses those below it, and reaches those above only through `flow.Follower`.

    carried_state.py    the question, and the loop that follows the kernel until nothing new is learned
    statements.py       branches, loops and handlers
    first_use.py        the branch that builds a table on first use
    expressions.py      expressions and assignments
    calls.py            what a call reaches; the user's functions
    library_calls.py    the functions and methods of libraries
    items.py            subscripts and iteration
    attributes.py       attributes and special methods
    flow.py             the present function, its variables, and the conditions under which it runs

What it knows.

    memory.py           of stores, and which reads see them
    library_effects.py  of the functions and methods of libraries
    library_objects.py  of their objects
    reach.py            of the objects that an existing one leads to
    values.py           of a value
    inspection.py       of one existing object
    syntax.py           of a syntax tree
"""
