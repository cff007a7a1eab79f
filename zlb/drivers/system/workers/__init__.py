"""The processes that run Python calls: `parent.py` is the pool's side, `child.py` the worker's.

The worker's side may use only the standard library, because its interpreter need not have zlb's dependencies.
"""

TICKET_BYTES = 8
READ_BYTES = 1 << 16
PIPE_BYTES_MAX = 1 << 20
"""What the pipe of replies holds while it carries a large result."""
REPLIES, STDOUT, STDERR, EXITED = range(4)
"""Events of a process, in the order in which they must be handled."""
