"""Held searches: `zlb-submit --algo FILE.py --detach`. Trackers keep the search, and a keeper holds its kernel.

```
 submitter      submission ── a detached map without items ──► the job's folder on the keeper
                    │                                               │ its peer starts
                    └── Submit ──► trackers ◄── asks every second ── runner
                                      ▲                             │ a thread
                                      └── heartbeats, checkpoints ── holder ── slices, under the grant ──► peers
 any machine    keeper ── status, retry ──► the keeper's peer        └── hits ──► a worker process, which confirms them
```

The trackers own the search's state, its hits and its credit, exactly as for a hash search. The folder owns only the
kernel and the grant, so the runner may be killed at any time. It sends the stored function as a map's runner would, and
so reaches the same peers. Only worker processes load the kernel. `core/held_searches.py` has the names.
"""
