"""The program of a worker process. It needs only the standard library and cloudpickle. Read `loop.py` first."""
