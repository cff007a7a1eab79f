"""The side of Python calls that runs on a peer. Start with `call_host.py`."""
