"""Headless Chromium, for the tests and benchmarks of `zlb web`."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager

from playwright.sync_api import Browser, Playwright, sync_playwright

HEADLESS_SHELL = shutil.which("chromium-headless-shell")
"""The same engine without the browser's windows, which take most of the CPU time even if they are not shown."""
CHROMIUM = shutil.which(os.environ.get("CHROMIUM", HEADLESS_SHELL or "chromium"))
LAN_NAME = "grid.test"
"""Leads to this machine but, like a LAN address, is not a secure context."""
FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)


def launch_chromium(playwright: Playwright, program: str | None, lan_address: str) -> closing[Browser]:
    """`lan_address` is where `LAN_NAME` leads."""
    rules = f"--host-resolver-rules=MAP {LAN_NAME} {lan_address}, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    return closing(playwright.chromium.launch(executable_path=program, args=(*FLAGS, rules)))


@contextmanager
def open_chromium(program: str | None = CHROMIUM, lan_address: str = "127.0.0.1") -> Iterator[Browser]:
    with sync_playwright() as playwright, launch_chromium(playwright, program, lan_address) as browser:
        yield browser
