"""Requests: calls of users' tasks, which peers keep loaded and balance among themselves.

A request waits in the same queue as a single task, under the same policies. But it has effects, so a peer may not
repeat it when a neighbour falls silent. Forwarding it would also tie its result to a peer that may restart meanwhile.
So a peer *refers* a request instead: it hands it back unstarted and names the peer that should get it.

```
 client ── attempt 1 ──► peer A      the policy prefers B, or B has a free slot and steals
        ◄─ "go to B" ───
        ── attempt 2 ──► peer B      waits, runs
        ◄─ result ──────
```

Three rules make a request start at most `retries + 1` times:

1. An attempt is valid in one *session* of one peer, which takes each number once (`sessions.py`).
2. A peer hands back only attempts that have not started (`request_queue.py`).
3. Only the client makes a new attempt. That uses up a retry, unless the last one was handed back (`client.py`).
"""
