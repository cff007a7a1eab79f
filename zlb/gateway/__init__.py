"""The HTTP load balancer and its server agent, built on aiohttp (the `gateway` extra).

Routing decisions are pure, in `protocols/gateway`, so the simulator can compare policies. This package does the I/O.
Read `serving.py` first, then `proxy.py`.
"""
