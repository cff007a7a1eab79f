"""The interface of an open search, which is the same wherever the search runs."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from zlb.core.events import Event, JobEnded
from zlb.drivers.stop_token import StopToken
from zlb.search.request import SearchRequest

if TYPE_CHECKING:
    from zlb.search.certificate_writer import CertificateWriter
    from zlb.search.checkpoint_file import SearchCheckpoint

Listener = Callable[[Event], None]
UNCLAIMED = "no peer works on it yet"
"""Why a job at trackers waits while it has no coordinator."""


class OpenSearch(ExitStack, ABC):
    """Call `submit`, then `run` once. Leaving the context closes its connections."""

    def __init__(self, request: SearchRequest) -> None:
        super().__init__()
        self.request = request
        self._certificate: CertificateWriter | None = None
        if request.certificate is not None:
            from zlb.search import certificate_writer

            self._certificate = certificate_writer.CertificateWriter(request)

    def submit(self) -> None:
        """Make the job durable, if it has trackers."""

    @abstractmethod
    def run(self, on_event: Listener, stop: StopToken) -> JobEnded:
        """Block until the job has ended, and pass on its events. `stop` and the request's timeout cancel it."""

    @abstractmethod
    def fetch_checkpoint(self) -> SearchCheckpoint:
        """Return the progress of a job that has ended early, from which another can continue. Raise `ZlbError`."""

    def write_certificate(self, ended: JobEnded) -> None:
        """Write the certificate, if the request names a file for it."""
        if self._certificate is not None:
            self._certificate.write(ended)

    def _collect_hits(self, on_event: Listener) -> Listener:
        return on_event if self._certificate is None else self._certificate.listen(on_event)
