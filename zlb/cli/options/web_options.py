"""The options of a web server, which `zlb web` and `zlb submit --lend` share."""

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.core.limits import SECOND

if TYPE_CHECKING:
    from zlb.browsers.site import WebOptions

PORT = 8700
NAMES = ("listen", "host", "public_url", "cert", "key", "expires", "owner")
Decorator = Callable[[Any], Any]


def site_options(heading: str, default: str, **attrs: Any) -> Decorator:
    """`default` describes that of `--listen`."""
    return _combine(
        option(
            "--listen",
            heading=heading,
            type=types.AddressType(listening=True),
            show_default=default,
            help="Address to listen on.",
            **attrs,
        ),
        option(
            "--host",
            multiple=True,
            metavar="NAME",
            help="Accept this host name, and use it in links; repeatable.",
            **attrs,
        ),
        option(
            "--public-url",
            metavar="URL",
            callback=lambda _context, _option, text: _read_public_url(text) if text else "",
            help="The server's address behind a proxy or port mapping, such as https://example.org/zlb/.",
            **attrs,
        ),
        option(
            "--cert",
            type=types.EXISTING_FILE,
            metavar="PATH",
            help="TLS certificate (PEM). Reloaded when it changes.",
            **attrs,
        ),
        option(
            "--key",
            type=types.EXISTING_FILE,
            metavar="PATH",
            help="Its private key, if in a separate file.",
            **attrs,
        ),
    )


def link_options(**attrs: Any) -> Decorator:
    return _combine(
        option(
            "--expires",
            type=types.DurationType(),
            default="24h",
            show_default=True,
            help="Lifetime of the link.",
            **attrs,
        ),
        option(
            "--owner",
            metavar="NAME",
            show_default="this machine's name",
            help="Name of the grid's owner, shown on the pages.",
            **attrs,
        ),
    )


def check_options(given: Mapping[str, Any]) -> None:
    if given["key"] and not given["cert"]:
        raise click.UsageError("--key needs --cert")
    if not all(re.fullmatch(r"[\w.-]+", host, re.ASCII) for host in given["host"]):
        raise click.UsageError(
            "--host takes a name without a scheme or port, such as grid.example.org; see also --public-url"
        )


def read_options(given: Mapping[str, Any]) -> WebOptions:
    """Raise `ZlbError` if the extra `web` is missing."""
    require_web_extra()
    from zlb.browsers.site import WebOptions

    expiry_source = click.get_current_context().get_parameter_source("expires")
    return WebOptions(
        listen=given["listen"] or ("0.0.0.0" if given["lend"] else "127.0.0.1", PORT),
        hosts=given["host"],
        certificate=given["cert"],
        key=given["key"],
        lend_s=given["expires"] / SECOND if given["lend"] else 0,
        is_lifetime_chosen=expiry_source is not click.core.ParameterSource.DEFAULT,
        owner=given["owner"] or "",
        public_url=given["public_url"],
    )


def require_web_extra() -> None:
    from zlb.drivers.extras import require_extra

    for module in ("aiohttp", "prometheus_client", "segno"):
        require_extra("web", module)


def _combine(*decorators: Decorator) -> Decorator:
    def decorate(command: Any) -> Any:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return decorate


def _read_public_url(text: str) -> str:
    """Return the URL as browsers normalise it, without a trailing slash."""
    pattern = r"(https?)://([a-z0-9_.-]+|\[[0-9a-f:]+\])(?::([0-9]{1,5}))?((?:/[\w.~@%+=:-]+)*)/?"
    found = re.fullmatch(pattern, text, re.ASCII | re.IGNORECASE)
    if found is None or not 0 < int(found[3] or 80) < 2**16:
        raise click.BadParameter(f"expected http[s]://HOST[:PORT][/PATH], not {text!r}")
    scheme, host, path = found[1].lower(), found[2].lower(), found[4]
    default = 443 if scheme == "https" else 80
    port = int(found[3] or default)
    return f"{scheme}://{host}{'' if port == default else f':{port}'}{path}"
