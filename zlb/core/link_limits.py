"""Limits for strangers, guests and single keys."""

from zlb.core.limits import FRAME_BYTES_MAX, MS, SECOND

ROLE_REVIEW_NS = SECOND
"""How often a node with keys looks for expired certificates, and for a new revocation list on its disk."""
LINKS_PER_HOLDER_MAX = 256
"""Links of one member's key, or of the guests of one host: a quarter of `NEIGHBOURS_MAX`."""
GUEST_LINKS_MAX = 768
"""Links of all guests together, which leaves a quarter of `NEIGHBOURS_MAX` to members."""
PROBATION_PER_HOST_MAX = 512
PROBATION_MAX = 2_048
"""Connections without a member's certificate, from one host and in all: two for each link that guests may have."""
PROBATION_NS_MAX = 30 * SECOND
"""A connection that is still a stranger's after this time is closed. Joining takes a few round trips."""
PROBATION_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""What a stranger or guest may send without completing a message, which has two frames at most."""
PROBATION_TOTAL_BYTES_MAX = 64 << 20
"""The same for all of them together."""
PROBATION_CHECK_NS = 50 * MS
PROBATION_CHECKS_MAX = 64
"""So many of these connections are measured in turn, this often: 1 % of a core. 50 ms are 6 MB at 1 Gbit/s."""
BULK_PARTIAL_PER_HOLDER_BYTES_MAX = 64 << 20
"""The part of that for one member's key, or for the guests of one host."""
