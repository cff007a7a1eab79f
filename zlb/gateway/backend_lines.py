"""Parses the backends that an operator lists: an address or URL on each line, followed by its options."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple
from urllib.parse import unquote

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import GATEWAY_NAME_BYTES_MAX, GATEWAY_SLOTS_MAX, GATEWAY_WEIGHT_MAX
from zlb.protocols.gateway.settings import PORT, BackendSettings, RequestMatch, normalise_host, split_path

URL = re.compile(r"(https?)://([^/]*?)(:\d+)?/?", re.IGNORECASE)
DEFAULT_PORTS = {"http": ":80", "https": ":443"}
HOST_NAME = re.compile(r"[\w-]+(\.[\w-]+)*\.?|\[[0-9A-Fa-f:.]+\]", re.ASCII)
MODEL_NAME = re.compile(rf"""[^,*"'“”]{{1,{GATEWAY_NAME_BYTES_MAX}}}""")
PATH_PREFIX = re.compile(r"/[^?*]*")
OPTIONS = "slots", "weight", "host", "path", "model", "host-header"


class BackendList(NamedTuple):
    """Servers as HOST:PORT. Those that are `draining` get no new clients."""

    addresses: tuple[str, ...]
    draining: frozenset[str]
    settings: Mapping[str, BackendSettings]


def parse_line(text: str, place: str) -> BackendList:
    """Parse one backend. Raise `ZlbError` (USAGE) that names `place`."""
    first, *words = text.split() or [""]
    try:
        address, is_tls = _parse_address(first)
        options = _parse_options(word for word in words if word != "drain")
        slots = _parse_number(options, "slots", GATEWAY_SLOTS_MAX)
        weight = _parse_number(options, "weight", GATEWAY_WEIGHT_MAX)
        match = _parse_match(options)
        host_header = _parse_host_header(options)
    except ValueError as error:
        raise ZlbError(f"{place}: {error}", ExitCode.USAGE) from None
    draining = frozenset([address] if "drain" in words else [])
    host_headers = ((match, host_header),) if host_header else ()
    settings = BackendSettings(slots, weight, is_tls, (match,), host_headers)
    return BackendList((address,), draining, {address: settings})


def merge_lists(lists: Iterable[tuple[str, BackendList]]) -> BackendList:
    """Combine lists, each of which comes with its place. A backend that is listed twice serves both pools.

    Raise `ZlbError` (USAGE) if its other settings conflict.
    """
    merged: dict[str, BackendSettings] = {}
    draining: set[str] = set()
    for place, backends in lists:
        draining |= backends.draining
        for address, new in backends.settings.items():
            old = merged.get(address, new)
            slots = old.slots or new.slots
            weight = old.weight or new.weight
            is_share_equal = new.slots in (0, slots) and new.weight in (0, weight)
            if new.is_tls != old.is_tls or not is_share_equal:
                why = f"{address} is already listed with another scheme, slots= or weight="
                raise ZlbError(f"{place}: {why}", ExitCode.USAGE)
            host_headers = tuple(dict.fromkeys(old.host_headers + new.host_headers))
            if len(dict(host_headers)) < len(host_headers):
                why = f"{address} is already listed for the same requests with another host-header="
                raise ZlbError(f"{place}: {why}", ExitCode.USAGE)
            matches = tuple(dict.fromkeys(old.matches + new.matches))
            merged[address] = BackendSettings(slots, weight, old.is_tls, matches, host_headers)
    return BackendList(tuple(merged), frozenset(draining), merged)


def explain_inherited_headers(backends: BackendList) -> Iterator[str]:
    """Yield a warning for each server with lines that get the `host-header=` of another site."""
    for address, settings in backends.settings.items():
        if not settings.host_headers:
            continue
        first, header = settings.host_headers[0]
        stated = dict(settings.host_headers)
        heirs = [str(match) for match in settings.matches if match not in stated and match.host != first.host]
        if heirs:
            yield (
                f"{address}: requests for {', '.join(heirs)} inherit host-header={header} from the line for {first}, "
                "and may reach that site: give each line its own host-header="
            )


def _parse_address(word: str) -> tuple[str, bool]:
    """Return HOST:PORT, and whether the backend speaks TLS."""
    address = word
    scheme = "http"
    if url := URL.fullmatch(word):
        scheme = url[1].lower()
        address = url[2] + (url[3] or DEFAULT_PORTS[scheme])
    try:
        _, port = endpoints.split_address(address)
    except ValueError:
        port = 0
    if not port or len(address) > GATEWAY_NAME_BYTES_MAX:
        raise ValueError(f"{word[:100]!r} is not HOST:PORT, or an http:// or https:// URL without a path")
    return address, scheme == "https"


def _parse_options(words: Iterable[str]) -> dict[str, str]:
    options: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not equals or name not in OPTIONS:
            raise ValueError(f"unknown option {word[:100]!r}; choose from {'=, '.join(OPTIONS)}= and drain")
        if name in options:
            raise ValueError(f"{name}= is given twice; for several hosts, paths or models, repeat the line")
        options[name] = value
    return options


def _parse_number(options: dict[str, str], name: str, most: int) -> int:
    if name not in options:
        return 0
    value = options[name]
    if not re.fullmatch("[0-9]{1,9}", value) or not 1 <= int(value) <= most:
        raise ValueError(f"{name}= takes a whole number from 1 to {most}, not {value[:100]!r}")
    return int(value)


def _parse_match(options: dict[str, str]) -> RequestMatch:
    host = options.get("host", "")
    path = options.get("path", "/")
    if "host" in options and not HOST_NAME.fullmatch(host):
        raise ValueError(f"host= takes one ASCII host name without a port or wildcard, not {host[:100]!r}")
    if not PATH_PREFIX.fullmatch(path) or not path.isprintable():
        raise ValueError(
            f"path= takes a prefix such as /api, without a query or wildcard, not {path[:100]!r}"
        )
    model = options.get("model", "")
    if "model" in options and not (MODEL_NAME.fullmatch(model) and model.isprintable()):
        raise ValueError(f"model= takes one name without quotes or a wildcard, not {model[:100]!r}")
    return RequestMatch(normalise_host(host), split_path(unquote(path)), model)


def _parse_host_header(options: dict[str, str]) -> str:
    value = options.get("host-header", "")
    if "host-header" in options and not HOST_NAME.fullmatch(PORT.sub("", value)):
        raise ValueError(f"host-header= takes an ASCII host name, perhaps with a port, not {value[:100]!r}")
    return value
