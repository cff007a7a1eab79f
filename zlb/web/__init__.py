"""`zlb web`: the dashboard, its JSON and Prometheus routes, and browser volunteers.

```
 DashboardNode, trackers ─► grid_link ─► snapshot ─► server ─► page, /api/…, /metrics
                     runs ─► volunteers ─ WebSocket ─► static/lend.js ─► static/search.js
```
"""
