"""Maps and `zlb run` as jobs: their records, the commands' access to them, and detaching. Read `folder.py` first.

```
 submitter/                                      on the keeper
 submission ──── calls of keeper_disk ────────► the job's folder ◄── keeper/service, in the peer, starts the runner
     │                                                 │
     ▼                                                 ▼
 collected                                        runner ── calls, under the grant ──► any peers
     ▲                                                 │
     │                                                 ▼
 collection ◄─── calls of keeper_disk ────────── pages of results, and the journal
 download ◄───── segments, from the store ────── large results and output files

 views/, on any machine ◄── JOB_REQUEST, JOB_REPLY ──► keeper/service
```

The rules of a map are in `maps/`, and those of a job's life in `protocols/jobs/`. This package moves the bytes.
`submitter/moving` gives a job to another keeper, and `dismissals` stops the former one.
`standby/` keeps a second copy on another machine.
`runner` and `keeper_disk` run on the keeper too, but other releases know them by these names. `attached` runs a
map without a keeper.
"""
