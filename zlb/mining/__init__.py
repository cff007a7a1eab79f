"""The I/O of Bitcoin mining. `run.mine` is the entry point, and `store.read_reports` reads credit.

One asyncio loop owns the accounts and the Stratum connections. The grid's node and each RPC have threads of their own.
"""
