"""A replicated log, which keeps trackers available while a majority of them runs.

This is Raft as in D. Ongaro, "Consensus: Bridging Theory and Practice" (2014); § numbers refer to that thesis. Disk
writes are effects like messages, so the simulator can crash a replica between any two. Read `replica` first: it has
the roles, while `leader` replicates and `applier` feeds the state machine.
"""
