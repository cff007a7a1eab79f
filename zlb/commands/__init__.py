"""Shell commands as calls of a `map`, for `zlb run`.

    line/         reads the command line
    submitter/    turns items into calls, and places them. Read `submitter/running.py` first.
    worker/       checks a machine, captures output and cleans up. `execution.py` drives it.

The modules at this level serve several processes. Pickles name `execution`, `item_extras`, `requirements` and
`shared_directory`: see `zlb/pickled_names.py` before you move one.
"""
