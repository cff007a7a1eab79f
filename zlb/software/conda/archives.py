"""Downloads conda archives, and checks them against their SHA-256."""

import re
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from zlb.core import limits
from zlb.drivers.tls import make_client_context
from zlb.store.digests import SHA256, hash_file, read_through


def hide_credentials(text: str) -> str:
    """Remove passwords, anaconda.org's tokens and queries from the URLs in a text."""
    text = re.sub(r"(?<=://)[^/\s]*@", "", text)
    text = re.sub(r"(https?://[^/\s]+)/t/[^/\s]+", r"\1", text)
    return re.sub(r"(https?://[^?\s]+)\?\S*", r"\1", text)


def is_archive(path: Path, sha256: str) -> bool:
    return path.is_file() and hash_file(path, SHA256).hex() == sha256


class Downloader:
    """A series of downloads. It tries an unreachable server only once, because a firewall may drop the packets."""

    def __init__(self) -> None:
        self._unreachable: dict[str, str] = {}

    def download(self, url: str, path: Path, sha256: str | None) -> None:
        """Raise `OSError` with a reason that has no credentials."""
        shown = hide_credentials(url)
        server = urlsplit(shown).netloc
        why = self._unreachable.get(server) or self._try(url, server, path)
        if not why and sha256 is not None and not is_archive(path, sha256):
            why = "it has other contents now"
        if why:
            path.unlink(missing_ok=True)
            raise OSError(f"cannot download {shown}: {why}")

    def _try(self, url: str, server: str, path: Path) -> str:
        if not url.startswith(("https:", "http:", "file:")) or "@" in urlsplit(url).netloc:
            return "zlb cannot use this kind of URL"
        request = Request(url, headers={"User-Agent": "zlb"})
        try:
            with (
                urlopen(
                    request, timeout=limits.CONDA_SILENCE_SECONDS_MAX, context=make_client_context()
                ) as reply,
                path.open("wb") as file,
            ):
                file.writelines(read_through(reply, limits.CONDA_CACHE_BYTES_MAX))
        except HTTPError as error:
            error.close()
            return str(error)
        except (OSError, HTTPException) as error:
            why = str(error) or type(error).__name__
            if server:
                self._unreachable[server] = why
            return why
        return ""
