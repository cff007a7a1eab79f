"""Moved to `zlb.drivers.system`."""

from zlb.drivers.system.cores import count_cores as count_cores
