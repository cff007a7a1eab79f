"""The replicated registry of peers and jobs, with its leader's duties and its client.

Every change is a command in the Raft log, so a job outlives its submitter and its coordinator. Heartbeats and
leases stay out of the log to keep it small. Read `commands` first, then `registry`.
"""
