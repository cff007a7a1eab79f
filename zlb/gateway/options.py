"""The configuration of a gateway."""

from dataclasses import dataclass
from pathlib import Path

from zlb.core.ids import Endpoint
from zlb.gateway.backend_lines import BackendList
from zlb.gateway.proxy.forwarding import Network
from zlb.gateway.proxy.sessions import Sticky


@dataclass(frozen=True, slots=True)
class GatewayOptions:
    """Where a gateway listens, and where it sends requests. Files may change at any time."""

    listen: tuple[str, int]
    backends: BackendList
    backends_file: Path | None
    backends_feed: str | None
    feed_peers: tuple[Endpoint, ...]
    """Nodes that know the feed; none: it is found by its name."""
    status: tuple[str, int] | None
    gossip: Endpoint
    peers: tuple[Endpoint, ...]
    trackers: tuple[Endpoint, ...]
    """Trackers that know other gateways."""
    state_dir: Path
    requests_max: int
    limits_streams: bool
    """The default limit only sheds load that a backend does not answer. One that the user has chosen counts all."""
    slots: int
    """The shared limit of backends that have none in the list; 0 for none."""
    queue_timeout_ns: int
    is_queue_timeout_given: bool
    policy: str
    accept_agents: bool
    """Whether servers may come with their agents."""
    check: str | None
    """The path that health checks ask for."""
    sticky: Sticky
    access_log: Path | None
    certificate: tuple[Path, Path] | None
    """Files of the certificate and of its key, perhaps the same."""
    share_port: bool
    """Whether other processes may listen at the same place."""
    haproxy: Path | None
    """The socket of an HAProxy that forwards requests in place of this process."""
    haproxy_backend: str
    agent_checks: tuple[str, int] | None
    """Where to answer the agent checks of HAProxy."""
    idle_timeout_ns: int
    drain_timeout_ns: int
    trusted_proxies: tuple[Network, ...]
    """Addresses whose `X-Forwarded-*` headers are believed."""

    @property
    def names_backends(self) -> bool:
        return bool(self.backends.addresses or self.backends_file or self.backends_feed or self.accept_agents)
