"""Makes the copy of a user's kernel for a search, and describes that kernel for the search's checkpoint.

This half runs only in the submitter, and builds on how `calls/` pickles and digests a program. The other half,
`kernels/copies/`, is what every process needs to load and compare a copy.

    kernel_snapshots.py   makes the copy, and decides what happens if there can be none
    kernel_pickler.py     its pickler
    kernel_digests.py     describes a kernel for a checkpoint
    kernel_parts.py       digests each part of the code that the kernel reaches
    kernel_code.py        compares two such descriptions
"""
