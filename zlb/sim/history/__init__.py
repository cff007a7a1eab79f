"""Records client operations and checks them for linearizability or staleness.

The checks see only calls and results, so they work for simulated and real clusters (`zlb tracker judge`). Read
`operations.py` first.
"""
