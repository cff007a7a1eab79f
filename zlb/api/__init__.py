"""The `Grid` facade.

It only validates arguments and delegates to the capability packages, which it imports on first use so that a program
pays only for what it calls. The other modules keep public import paths working. Read `grid.py` first.
"""
