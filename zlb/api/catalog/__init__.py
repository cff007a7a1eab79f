"""One list of all searches, maps and commands, and one way to name a job, for the CLI, the API and the dashboard.

```
 this machine's folders ─┐
 peers and keepers ──────┤                          ┌─ choice: the default job, and the job with a name
 trackers ───────────────┼─► catalog ─► JobListing ─┤
 this machine's notes ───┘      │                   └─ zlb jobs
   of its searches              └─► handles: read and control one job
```

`listing.py` has the types, and `choice.py` the rules. Neither does any I/O.
"""
