"""In the submitter: the queue of calls and the life of each. Read `call_queue.py` first."""
