"""The second copy of a job with `--standby`. Read `protocols/jobs/standby.py` first: it has the rules.

Both machines run the same code, and each calls the other its *partner*:

```
 in the peer      heartbeats ◄──────── SyncJob: orders, term, summary ────────► heartbeats
                      │ job_copy                                                    │ job_copy
                      ▼                                                             ▼
                the job's folder                                              the job's folder
                      ▲ commits                                                     ▲
                      │                                                             │
 a process         mirror ──────── calls of partner_disk, and `Download` ───────────┘
```

Heartbeats are requests and not calls, so that a busy or paused peer does not look dead, and a queued job needs no
process. `inputs` makes the first copy, during the submission.
"""
