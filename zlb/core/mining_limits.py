"""The bounds of mining, each with its reason."""

from zlb.core.limits import SECOND

DRAIN_NS_MAX = 3 * SECOND
"""How long a cancelled job waits for its workers' last reports: as long as a silent lease lives."""

PAYOUT_ACCOUNTS_MAX = 4_096
"""Pairs of worker and address in the payout window. Each job announces about 40 bytes per address."""
ANNOUNCEMENT_BYTES_MAX = 600 * 1024
"""A full window and as many creditors. It fits a TASK_TRANSFER."""
ADDRESS_CHARACTERS_MAX = 90
"""The limit of BIP 173."""
MERKLE_DEPTH_MAX = 32
"""A full block needs 15 levels."""
PAYOUT_BYTES_MAX = 8_000
"""Paying outputs of a coinbase, about 250, if the block has room."""
STRATUM_PAYOUT_BYTES_MAX = 600
"""The same with a Stratum server: stock ASIC firmware fails on coinbases over 750 bytes."""
MINING_TEMPLATES_MAX = 8
"""Recent templates, of up to 8 MB each, whose solutions are accepted."""
MINING_JOBS_MAX = 16
"""Range jobs that a miner runs or drains at once."""
RAW_BLOCKS_MAX = 1_000
"""Found blocks kept for a node that crashes before it has flushed them."""
RPC_ANSWER_BYTES_MAX = 32 << 20
"""The template of a full block has about 10 MB."""
COOKIE_BYTES_MAX = 4_096
"""A node's cookie has 75 bytes."""
POOL_LINE_BYTES_MAX = 256 * 1024
"""A Stratum job from a pool that pays thousands of outputs in its coinbase."""
POOL_SILENCE_NS_MAX = 300 * SECOND
"""Pools send a job about once a minute."""
SHARES_UNANSWERED_MAX = 4_096
"""A pool that leaves more unanswered is reconnected."""
STRATUM_LOGIN_NS_MAX = 30 * SECOND
"""From connecting to being ready for work, on either side."""
MINER_CONNECTIONS_MAX = 4_096
"""Stratum miners of one server. Each takes a descriptor and about 10 KB."""
MINER_LINE_BYTES_MAX = 4_096
"""A share has about 200 bytes."""
MINER_UNREAD_BYTES_MAX = 32 * 1024
"""About ten jobs beyond the socket's own buffer."""
MINER_USERS_MAX = 16
"""User names on one connection, for proxies."""
MINER_SHARES_PER_JOB_MAX = 128
"""Remembered to detect duplicates. The miner gets a new job after half as many."""
MINER_REQUESTS_WASTED_MAX = 1_000
"""Requests in a row without a valid share: enough for a burst of stale ones."""
MINER_IDLE_NS_MAX = 1_800 * SECOND
"""Without a valid share. The difficulty has long reached its minimum by then."""
