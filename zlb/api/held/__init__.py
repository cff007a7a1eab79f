"""Only `runner.py`. Held searches are in `zlb.sent.held`."""
