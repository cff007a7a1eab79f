"""Moved to `zlb.drivers.system`."""

from zlb.drivers.system.errors import os_error as os_error
from zlb.drivers.system.this_process import hide_argument as hide_argument
from zlb.drivers.system.this_process import keep_freed_memory as keep_freed_memory
