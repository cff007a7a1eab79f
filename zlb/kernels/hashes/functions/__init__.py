"""The hash functions, each written once as in its standard. `registry.py` lists them, and says how to add one."""
