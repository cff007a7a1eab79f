"""Searches whose kernel travels to the machines as a function. Their slices are ordinary calls.

    kernel_calls.py      the executor of such a search, attached or held
    gpu_slices.py        its runs on the GPUs of peers
    slice_call.py        one call
    slice_machines.py    what the search has learned about its machines
    desk_calls.py        the calls that compile for browsers, and review their results
    held/                a search that trackers and a keeper run without its submitter

`search/kernel_route.py` decides whether a kernel is sent, and `calls/sent_kernel.py` is what the workers run.
"""
