"""The experiments of `zlb sim study`, which compare simulated results with published or calculated ones.

Each module defines a `STUDY` that returns plain rows, so tables and CSV need no code per study. Read `rows.py` first,
then `files.py` as an example.
"""
