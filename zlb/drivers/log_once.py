"""Logs a warning once per process, however many buses or lookups meet its cause."""

import logging
from functools import cache


@cache
def log_once(text: str) -> None:
    logging.getLogger("zlb").warning("%s", text)
