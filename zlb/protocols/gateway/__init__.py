"""The routing decisions of the HTTP load balancer.

Backend selection is separate from the proxy in `zlb.gateway`, so that policies can be compared in the simulator.
Read `router` first. A new policy is one function and one line in `policies`.
`slot_queue` has the protocol by which gateways share one limit and one queue.
"""
