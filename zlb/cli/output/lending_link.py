"""Prints the link with which browsers volunteer."""

import sys
import time
from ipaddress import ip_address
from urllib.parse import urlsplit

import click
import segno

from zlb.browsers.access import is_loopback
from zlb.cli.output.console import SafeConsole


def print_link(url: str, expires_at: float, has_qr_code: bool = True, err: bool = False) -> None:
    click.echo(f"Lend a browser: {url}", err=err)
    if has_qr_code:
        _print_qr_code(url, err)
    expiry = time.strftime("%Y-%m-%d %H:%M", time.localtime(expires_at))
    click.echo(f"The link works while this command runs, and expires at {expiry}; see --expires.", err=err)
    host = urlsplit(url).hostname or ""
    if is_loopback(host):
        click.echo("Only this machine can open that link: see --listen.", err=err)
    elif _is_private(host):
        advice = "For others, forward its port or use a proxy, and pass --public-url."
        click.echo(f"That link works only on this LAN. {advice}", err=err)


def _is_private(host: str) -> bool:
    try:
        return not ip_address(host).is_global
    except ValueError:
        return "." not in host or host.endswith(".local")


def _print_qr_code(url: str, err: bool) -> None:
    rows = [list(row) for row in segno.make_qr(url).matrix_iter(border=2)]
    console = SafeConsole(sys.stderr if err else None, highlight=False)
    if console.options.ascii_only:
        lines = ["".join("  " if dark else "##" for dark in row) for row in rows]
    else:
        pairs = zip(rows[::2], [*rows[1::2], rows[0]], strict=True)
        lines = [
            "".join("█▄▀ "[top + 2 * bottom] for top, bottom in zip(*pair, strict=True)) for pair in pairs
        ]
    console.print("\n".join(lines), style="bright_white on black", soft_wrap=True)
