"""`zlb web`: the dashboard, its JSON and Prometheus routes, and browser volunteers.

```
 DashboardNode, trackers ─► grid_link ─► snapshot ─► routes ─► /api/…, /metrics
                                                └──► live_feed ─ WebSocket ─► static/dashboard.js
                     runs ─► volunteers ─ WebSocket ─► static/lend.js ─► static/search.js
```
"""
