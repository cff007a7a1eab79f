"""In a peer: accepts the runs of other machines, and hands their batches to the worker pool."""
