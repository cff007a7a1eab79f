"""Checks of what workers report: samples, trust, credit and coverage certificates.

A hit is checked with one hash, but the claim that a range has no hit is not. Workers therefore also report samples,
which are cheap to check and can only be found by searching. Read `samples` first.
"""
