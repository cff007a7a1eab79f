"""Virtual time, network, disks and CPUs, with faults drawn from one seed.

The engine replaces the drivers and performs effects one at a time, so a node can crash between any two. Read
`world.py` first.
"""
