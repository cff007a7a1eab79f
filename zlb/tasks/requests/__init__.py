"""The I/O of requests, whose protocol is in `protocols/balancing/requests`.

```
 program                          peer                     its worker processes
 Grid.submit ──► connection.py ══► RequestQueue ──► workers.py ──► served_tasks.py
             └─► local.py: without peers, an ordinary call
```

`payloads.py` packs arguments and results for all of them.
"""
