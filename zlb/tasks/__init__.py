"""Submits single tasks and calls of named tasks.

They travel as a name and plain data, so any peer may run them without trusting the submitter. `protocols/balancing`
decides where single tasks run. Read `submit.py` first.
"""
