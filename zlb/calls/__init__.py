"""Runs Python functions in worker processes, on this machine or on peers.

User code is unpickled only in worker processes and in the submitter, so it cannot crash a peer. Short calls are
batched to amortise the round trip. Read `client/call_queue.py` first.

Each folder has one role, and imports only those below it:

    stored/               a map as files, for detached jobs
    commands/ engines/    `zlb run`; Dask and Ray
    runners/              submitter: where batches go
    host/                 peer: other machines' runs
    pool/                 submitter and peer: worker processes
    map/ client/          submitter: maps, checkpoints, the queue, retries and verification
    program/              submitter: what a call depends on
    packing/              submitter and peer: pickles, blobs, modules and files
    worker/               the worker process

The modules beside these folders, and `commands/execution.py`, must stay where they are: checkpoints and other
releases refer to them by name.
"""
