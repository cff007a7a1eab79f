"""Load balancing of single tasks among peers.

Policies are small pure functions, kept apart from the queue that delivers tasks and results, so a new policy cannot
lose a task. Read `task_queue` first; `policy_names` lists the policies. `requests/` extends the queue to users'
functions. HTTP gateways have their own policies, in `zlb.protocols.gateway`.
"""
