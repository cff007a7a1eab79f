"""Rewrites a kernel's scalar function, so that it tests one integer in each lane of a vector.

    instructions.py   the instructions as objects, without those whose results nothing uses
    limbs.py          splits integers of more than a word, which no vector has
    graph.py          the order, the loops and the dominators of the basic blocks
    writer.py         the vector form of each instruction
    lanes.py          the pass itself: masks, loops and uniform registers

Nothing here knows about text or hashes.
"""
