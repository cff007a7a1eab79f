"""Shell commands as calls of a `map`, for `zlb run`. Only `execution` runs in workers."""
