"""Searches hash puzzles on GPUs, with loops that are generated from the same descriptions as the CPU's.

emitter     the partial evaluator's back end that writes OpenCL C
source      the loop for one message layout
loop        the loop's arguments, and the choice of the digits that it iterates over
search      describes the launches of a puzzle, and checks what they report
range_run   one range of a search, as `zlb.kernels.devices.launches` runs it
"""
