"""The coordinator of a search: which worker gets which integers, and which are done.

Workers pull leases that expire, so fast machines get more work and a crashed one loses only its unreported work.
Read `ledger` first for the states and their invariant, then `coordinator`, whose constructor lists its parts.
"""
