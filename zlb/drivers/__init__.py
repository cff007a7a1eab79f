"""The I/O that all capabilities share: the bus, the reactor, kernel threads and the operating system.

Drivers perform the effects that nodes return and know no protocol, so the simulator can replace them. Read
`reactor.py` first, then the first page of `bus/`. `system/` has what differs between operating systems, and
`devices/` the processes that drive GPUs.
"""
