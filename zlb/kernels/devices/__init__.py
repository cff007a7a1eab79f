"""Runs loops on GPUs. Nothing here knows a puzzle: `hashes/gpu/` supplies the loops, and checks their results.

    description   what other processes know of a device
    interface     what a runtime offers, and what it needs of a loop
    cuda          the runtime on NVIDIA's driver
    opencl        the runtime for all other devices
    runtimes      lists the devices of both, and opens one
    programs      compiles in the background
    launches      keeps two launches in flight

Except for `description`, all of this runs in a child process for each device: see `zlb.drivers.devices`.
"""
