"""Shell commands as calls of a `map`, for `zlb run`.

    line/         reads the command line
    submitter/    turns items into calls, and places them. Read `submitter/running.py` first.
    worker/       prepares, runs and judges a command. Read `execution.py` first.

The modules at this level serve several processes. Pickles name `item_extras`, and parts of several others:
see `zlb/pickled_names.py` before you move one.
"""
