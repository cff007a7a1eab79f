"""Runs a user's kernel on an NVIDIA GPU. `compiler/threads.py` writes the loop, and `zlb.kernels.devices` launches it.

In the process that has the kernel:

    search     translates it, lets Python compute what the GPU gives up, and notices if that takes too long
    orders     what it sends to the device's process, and gets back

In the device's process, which never sees the user's Python:

    ptx        compiles the translation; hoisting and rounds define its hashes
    launches   describes each launch, and checks it against the same translation as native code
"""
