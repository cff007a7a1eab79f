"""What a lending server keeps across restarts, in `lending/HOST-PORT.json` of the state directory.

A link leads to one address, and a browser has one name for each address. So each address has its own file, and the
process that listens there is its only writer. A server on a random port stores nothing.
"""

import asyncio
import logging
import re
import secrets
import time
from pathlib import Path

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from zlb.browsers.credit import CreditBook
from zlb.browsers.site import WebOptions
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import LENDING_RECORD
from zlb.core.limits import OPEN_JOBS_MAX
from zlb.drivers.system.durable_files import replace_file

FOLDER = "lending"
WHOLE_GRID = "grid"
"""The subject of the link of `zlb web`."""
SAVE_S = 5.0
"""A crash loses so much of the credit for a search that has no tracker, if that search ends meanwhile."""

log = logging.getLogger("zlb")


class LendingLink(Struct, frozen=True):
    """The secret that lets a browser compute. Its times are seconds since 1970."""

    token: str
    made_at: float
    expires_at: float

    @classmethod
    def draw(cls, lifetime_s: float) -> LendingLink:
        now = time.time()
        return cls(secrets.token_urlsafe(16), now, now + lifetime_s)

    @property
    def is_valid(self) -> bool:
        return time.time() < self.expires_at


class StoredLending(Struct):
    """The content of the file."""

    links: dict[str, LendingLink] = {}
    """By subject. The link of one search must not open another."""
    choices: dict[str, bool] = {}
    """By job: whether it was offered or withdrawn on the dashboard."""
    credit: CreditBook = field(default_factory=CreditBook)
    listed: set[str] = set()
    """The jobs that visitors were last shown. They still learn how those have ended."""


class LendingRecord:
    """The link for one `subject`, and all else that is stored for its address. Use it from one event loop."""

    def __init__(self, options: WebOptions, state_dir: Path, subject: str) -> None:
        """The caller already listens at the address. Raise `NewerFormat`."""
        host, port = options.listen
        name = re.sub(r"[^\w.-]", "_", f"{host}-{port}.json")
        self._path = state_dir / FOLDER / name if port else None
        self._subject = subject
        self._lifetime_s = options.lend_s
        self._stored = _read(self._path) if self._path else StoredLending()
        self._saved = b""
        self._saved_at = time.monotonic()
        self._saving = asyncio.Lock()
        self._has_warned = False
        self.credit = self._stored.credit
        self.choices = self._stored.choices
        self.listed = self._stored.listed
        self._choose_link(options.is_lifetime_chosen)
        try:
            self._write(self._encode())  # before anybody gets the link
        except ZlbError as error:
            self._warn(error)

    @property
    def link(self) -> LendingLink:
        return self._stored.links[self._subject]

    async def renew(self) -> None:
        """Like the next two, it has its effect even if it raises `ZlbError` because that cannot be stored."""
        self._stored.links[self._subject] = LendingLink.draw(self._lifetime_s)
        await self._save()

    async def revoke(self) -> None:
        self._stored.links[self._subject] = replace(self.link, expires_at=0.0)
        await self._save()

    async def choose(self, job: str, is_offered: bool) -> None:
        self.choices.pop(job, None)
        self.choices[job] = is_offered
        if len(self.choices) > OPEN_JOBS_MAX:
            del self.choices[next(iter(self.choices))]
        await self._save()

    async def save_if_due(self) -> None:
        if time.monotonic() - self._saved_at >= SAVE_S:
            await self.save_or_warn()

    async def save_or_warn(self) -> None:
        try:
            await self._save()
        except ZlbError as error:
            self._warn(error)

    def _choose_link(self, is_lifetime_chosen: bool) -> None:
        links = {subject: link for subject, link in self._stored.links.items() if link.is_valid}
        link = links.get(self._subject)
        if link and is_lifetime_chosen:
            link = replace(link, expires_at=link.made_at + self._lifetime_s)
        if link is None or not link.is_valid:
            link = LendingLink.draw(self._lifetime_s)
        self._stored.links = links | {self._subject: link}

    async def _save(self) -> None:
        async with self._saving:
            self._saved_at = time.monotonic()
            if self._path and (content := self._encode()) != self._saved:
                await asyncio.to_thread(self._write, content)

    def _encode(self) -> bytes:
        return LENDING_RECORD.encode_json(self._stored)

    def _write(self, content: bytes) -> None:
        if self._path is None:
            return
        try:
            self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
            replace_file(self._path, content, 0o600)
        except OSError as error:
            raise ZlbError(
                f"cannot write {self._path}: {error.strerror or error}. "
                "Changes of the lending link, the offers and the credit last only until this server stops",
                ExitCode.FAILED,
            ) from None
        self._saved = content

    def _warn(self, error: ZlbError) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("%s", error)


def _read(path: Path) -> StoredLending:
    try:
        text = path.read_bytes()
        LENDING_RECORD.check_json(text, path)
        return msgspec.json.decode(text, type=StoredLending)
    except FileNotFoundError, NotADirectoryError:
        return StoredLending()
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning("cannot read %s, so the lending link is a new one: %s", path, error)
        return StoredLending()
