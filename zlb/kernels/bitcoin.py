"""Deprecated alias of `zlb.kernels.hashes.bitcoin`. It does not warn, so programs run with `-W error` keep working."""

from zlb.kernels.hashes.bitcoin import *  # noqa: F403
