"""Reloads the TLS certificate of a gateway whenever its files change: certificates are renewed every few weeks."""

import ssl
from contextlib import AbstractContextManager
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import PEM_BYTES_MAX
from zlb.core.text_input import decode_pem
from zlb.drivers.input_files import read_chunks
from zlb.drivers.system.private_files import temporary_secret
from zlb.store.versions import Signature, sign_copy


class CertificateFiles:
    """A TLS context with the certificate in `path` and the key in `key`, both PEM."""

    def __init__(self, path: Path, key: Path) -> None:
        self.path, self._key = path, key
        self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self.context.set_alpn_protocols(["http/1.1"])
        self._loaded = self._stamp()
        self._load()

    def reload(self) -> bool:
        """Use the files for new connections. Return whether they have changed; raise `ZlbError` if they are wrong."""
        stamp = self._stamp()
        if stamp == self._loaded:
            return False
        self._load()
        self._loaded = stamp
        return True

    def _stamp(self) -> tuple[Signature, Signature]:
        try:
            return sign_copy(self.path.stat()), sign_copy(self._key.stat())
        except OSError as error:
            raise ZlbError(f"{error.filename}: {error.strerror}", ExitCode.USAGE) from None

    def _load(self) -> None:
        try:
            with _clean_copy(self.path) as chain, _clean_copy(self._key) as key:
                ssl.create_default_context(ssl.Purpose.CLIENT_AUTH).load_cert_chain(chain, key, "")
                self.context.load_cert_chain(chain, key, "")
        except ssl.SSLError as error:
            names = " and ".join(dict.fromkeys((str(self.path), str(self._key))))
            why = f"there is no certificate with its key (PEM, without a password) in {names}"
            raise ZlbError(f"{why}: {error.reason or error}", ExitCode.USAGE) from None
        except OSError as error:
            raise ZlbError(f"{self.path}, {self._key}: {error.strerror}", ExitCode.USAGE) from None


def _clean_copy(path: Path) -> AbstractContextManager[str]:
    """Provide the path of a normalised copy, as `ssl` only loads files."""
    return temporary_secret(decode_pem(read_chunks(path, PEM_BYTES_MAX), str(path)))
