"""The protocol of a search: one peer leases out parts of a range, and others compute them.

    coordinator/     keeps a job's ledger, and grants leases
    worker/          asks for leases, runs them, reports, and subleases
    verification/    checks what workers report

Read `coordinator/ledger.py` first. The three are separate layers: the tracker's protocol uses `verification`, and
`coordinator` uses the tracker's.
"""
