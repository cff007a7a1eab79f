"""The computing half of a peer: it requests leases, runs them, reports, and subleases to other peers.

A worker prefetches leases so that its slots do not wait for the network, and resends reports until they are durable
so that results survive a change of coordinator. Read `worker` first, then `held_leases`.
"""
