"""The HTTP load balancer and its server agent.

Routing and the shared queue are pure, in `protocols/gateway`, so that the simulator can run them. This package does the
I/O. Read `serving.py` first, then `proxy/`.
"""
