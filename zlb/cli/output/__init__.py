"""Renders results, progress and tables.

Results go to stdout and everything else to stderr. A running node writes through a separate thread, so that a slow
reader cannot stall its heartbeats. Read `job_report.py` first.
"""
