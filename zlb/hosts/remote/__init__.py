"""The code of `zlb grid add` and `remove` that runs on a host."""
