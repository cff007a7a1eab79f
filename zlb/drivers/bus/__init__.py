"""The message bus: carries the messages of one node over ZeroMQ. Start with `bus.py`."""
