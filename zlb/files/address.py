"""Takes apart addresses of files on other machines, `zlb://HOST[:PORT]/path`."""

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.file_names import decode_name, encode_name

SCHEME = "zlb://"
DEFAULT_PORT = 7201


def parse_address(address: str) -> tuple[Endpoint, bytes]:
    """Return the server's endpoint and the path. Raises `ZlbError` (USAGE) with one line."""
    if address[: len(SCHEME)].lower() != SCHEME:  # help texts write ZLB://, which is the same in all URLs
        raise ZlbError(f"{address!r} is not zlb://HOST/path", ExitCode.USAGE)
    host, _, path = address[len(SCHEME) :].partition("/")
    has_port = host.rpartition("]")[2].count(":") == 1
    if not host or (has_port and host.startswith(":")):
        raise ZlbError(f"{address!r} has no host: write zlb://HOST/path", ExitCode.USAGE)
    endpoint = f"tcp://{host if has_port else f'{host}:{DEFAULT_PORT}'}"
    try:
        endpoints.parse(endpoint)
    except ValueError as error:
        raise ZlbError(f"{address!r} is not zlb://HOST/path: {error}", ExitCode.USAGE) from None
    return Endpoint(endpoint), encode_name(path)


def show_address(endpoint: str, path: bytes = b"") -> str:
    """Return the address of a path at an endpoint."""
    host = endpoint.removeprefix("tcp://").removesuffix(f":{DEFAULT_PORT}")
    return f"{SCHEME}{host}/{decode_name(path)}"
