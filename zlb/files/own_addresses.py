"""Keeps the URL of one file server from being taken for a path on another.

fsspec drops the host of each URL that is passed to a file system, so `rm("zlb://b/x")` would remove `x` on server `a`.
"""

import inspect
import traceback
from itertools import islice
from typing import Any

import fsspec
from fsspec.utils import stringify_path

from zlb.core import endpoints
from zlb.files.address import SCHEME, parse_address, show_address
from zlb.files.client import FileClient

NEAR_FRAMES = 6


class OwnAddresses:
    """The addresses that are known to name the directory of one client's server."""

    def __init__(self, client: FileClient, is_port_an_option: bool) -> None:
        self._client = client
        self._shown = show_address(endpoints.shown(client.endpoint))
        own = endpoints.parse(client.endpoint)
        self._known = {"", own.address}
        if is_port_an_option:
            self._known.add(own.host)

    def check(self, url: str) -> None:
        """Raise `ValueError` if the URL names another directory, and `OSError` if its server cannot be asked."""
        address = read_address(url)
        if address in self._known:
            return
        endpoint, _ = parse_address(url)
        if endpoint != self._client.endpoint:
            with FileClient(url, state_dir=self._client.state_dir) as other:
                is_same = other.stat("").handle.server == self._client.stat("").handle.server
            if not is_same:
                remedy = (
                    "use one file system for each, in rsync with inst_kwargs={'default_method': 'options'}"
                )
                raise ValueError(f"{url} is on another server than {self._shown}: {remedy}")
        self._known.add(address)


def read_address(url: str) -> str:
    """Return the `HOST[:PORT]` of a URL."""
    return url.removeprefix(SCHEME).partition("/")[0].rpartition("@")[2]


def find_list_head() -> tuple[str, dict[str, Any]] | None:
    """Return the first URL and the storage options of the list that fsspec is opening, if it is.

    `open_files` and Dask open a whole list with the file system of its first URL, which gets only the paths. Nothing
    but the arguments of `get_fs_token_paths` shows that the URLs belong together.
    """
    for frame, _ in islice(traceback.walk_stack(inspect.currentframe()), NEAR_FRAMES):
        if frame.f_code is fsspec.get_fs_token_paths.__code__:
            urls = frame.f_locals["urlpath"]
            options = frame.f_locals["storage_options"]
            if isinstance(urls, list | tuple | set):
                chain, _, first = stringify_path(next(iter(urls))).rpartition("::")
                own_options = options.get("zlb", {})
                return first, own_options if chain else options | own_options
    return None
