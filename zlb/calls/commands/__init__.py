"""Shell commands as calls of a `map`, for `zlb run`.

items, placeholders, template    the command line and its input
references, transfers, plan      what a command needs: paths, variables, files
running, placement, halting      the map, and where and how long it runs
execution, capture               the worker process
shared_directory                 both sides of the proof that a directory is shared
"""
