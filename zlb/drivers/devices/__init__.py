"""Hashes on GPUs, each in a child process, so that a driver that crashes or hangs costs only its device.

choice      which devices `--hash-on` means
lengths     how many candidates one compiled loop serves
kernel_search  a user's kernel on a device, in the parent; kernel_loops has its code in the child
rate_notes  tells a peer the rate of a sent kernel on its GPU
on_demand   starts and ends a device's child
process     the parent's side of a child
child       the child, which runs `zlb.kernels.devices`
messages    what the two say, as lines of JSON
"""
