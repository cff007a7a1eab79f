"""Maps and `zlb run` as jobs: their records, the commands' access to them, and detaching. Read `folder.py` first.

```
 SUBMITTER                                    KEEPER
 submission ── calls of keeper_disk ────────► the job's folder ◄── keeper_service, in the peer, starts the runner
     │  writes a stored_map                         │ stored_map
     ▼                                              ▼
 collected                                     runner ── MapCalls ── calls, under the grant ──► any peers
     ▲                                              │
     │                                              ▼
 collection ◄─ calls of keeper_disk ────────── keeper_store, with the journal
 lookup ◄───── JOB_REQUEST, JOB_REPLY ───────► keeper_service
```

A keeper loads neither the function nor its arguments or results. It sends the bytes that the submitter would have sent,
and stores what comes back. So it needs none of the program's packages, and workers cannot tell the difference.
"""
