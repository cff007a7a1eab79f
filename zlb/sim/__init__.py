"""A deterministic simulator that runs the production nodes in virtual time.

Nodes do no I/O, so one seed can decide every delay, loss and crash, and any failure can be replayed. `scenarios`
builds systems on the `engine`, and `studies` measures them. Read `engine/world.py` first.
"""
