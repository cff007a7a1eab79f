"""Moved to `zlb.drivers.system`."""

from zlb.drivers.system.host_activity import Machine as Machine
