"""Detached maps and commands: when a peer runs a job that it keeps, and who may read or control one."""
