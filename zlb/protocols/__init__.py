"""The logic of each capability, as state machines without I/O.

A core receives the time and an event, and returns effects. It has no clock, socket or thread, so the simulator can
replay any failure from a seed. `zlb.nodes` composes cores into process roles. Read `search.coordinator.ledger` first
for searches, or `membership.links` for the network.
"""
