"""`zlb grid add` and `remove`: installs and runs peers on the owner's machines over SSH.

    the owner's machine                       each host
    adding.py, removing.py ── ssh.py ═══════► remote/bootstrap.py   any python3: installs zlb from wheel.py's wheel
                            dialogue.py         └► remote/agent.py  the installed zlb: joins, and controls the peer

The hosts may be unable to dial the owner, so admission goes over the SSH connection, and no invitation leaves the
owner's machine. Afterwards a host is an ordinary member with keys of its own.
If its port is silent, `membership.host_routes` dials it through SSH.
"""
