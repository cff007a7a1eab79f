"""The simulated systems behind `zlb sim` and the feed demos.

They only build and run a system, so commands, studies and tests can share them. Scenarios that only tests need are in
`tests/sim_harness`. Read `volunteers.py` first.
"""
