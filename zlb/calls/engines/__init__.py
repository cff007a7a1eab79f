"""Runs calls on Dask, Ray or another executor instead of on peers. Read `engine_runner.py` first."""
