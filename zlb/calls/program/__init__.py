"""In the submitter: what a call depends on besides its arguments. Read `program_tracker.py` first."""
