"""Keeps the URL of one file server from being taken for a path on another.

fsspec drops the host of each URL that is passed to a file system, so `rm("zlb://b/x")` would remove `x` on server `a`.
"""

from __future__ import annotations

from zlb.core import endpoints
from zlb.files.address import SCHEME, parse_address, show_address
from zlb.files.client import FileClient


class OwnAddresses:
    """The addresses that are known to name the directory of one client's server."""

    def __init__(self, client: FileClient) -> None:
        self._client = client
        own = endpoints.parse(client.endpoint)
        self._known = {"", own.host, own.address}
        """The bare host counts, because the port may have been given as an option."""

    def check(self, url: str) -> None:
        """Raise `ValueError` if the URL names another directory, and `OSError` if its server cannot be asked."""
        address = url.removeprefix(SCHEME).partition("/")[0].rpartition("@")[2]
        if address in self._known:
            return
        endpoint, _ = parse_address(url)
        if endpoint != self._client.endpoint:
            with FileClient(url, state_dir=self._client.state_dir) as other:
                is_same = other.stat("").handle.server == self._client.stat("").handle.server
            if not is_same:
                own = show_address(endpoints.shown(self._client.endpoint))
                raise ValueError(f"{url} is on another server than {own}: use one file system for each")
        self._known.add(address)
