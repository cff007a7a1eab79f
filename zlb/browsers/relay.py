"""Passes tabs on from `zlb web` to the holder of a detached search on the same machine.

The holder serves the lending page on loopback, and writes that link into the search's folder. So `zlb web` supplies the
public address, TLS, expiry and revocation, and sees the kernel only as the bytes that browsers get.
"""

import asyncio
from contextlib import suppress

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout, ClientWebSocketResponse, WSMsgType

from zlb.browsers.access import SUBPROTOCOL
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.sessions import NOT_RUNNING, Lender, ResultHeader, VolunteerSession
from zlb.jobs.folder import JobFolder

LINK_FILE = "lending-link"
"""Each holder writes its own."""
ANSWER_S = 5.0
INBOX_MAX = 256


class HolderInfo(msgspec.Struct):
    """What a relay needs of the holder's answer to /lend/info."""

    jobs: tuple[OfferedJob]


class Relay(Lender):
    """The tabs of the held search whose kernel is in `folder`."""

    def __init__(self, folder: JobFolder) -> None:
        self.folder = folder
        self.reported: OfferedJob | None = None
        """What the holder said at the last `poll`. None while it is away, or does not take tabs yet."""
        self._upstream: dict[VolunteerSession, tuple[asyncio.Queue[str], asyncio.Task[None]]] = {}

    async def poll(self) -> None:
        body = await self._fetch("info")
        self.reported = msgspec.json.decode(body, type=HolderInfo).jobs[0] if body else None

    async def get_program(self, name: str) -> bytes | None:
        return await self._fetch(f"programs/{name}") if name.isalnum() else None

    def join(self, session: VolunteerSession) -> None:
        inbox: asyncio.Queue[str] = asyncio.Queue()
        start = msgspec.structs.replace(session.start, host=session.host)
        inbox.put_nowait(msgspec.json.encode(start).decode())
        self._upstream[session] = inbox, asyncio.create_task(self._pass_on(session, inbox))

    def receive(self, session: VolunteerSession, header: ResultHeader, text: str) -> None:
        inbox, _ = self._upstream[session]
        inbox.put_nowait(text)
        if inbox.qsize() > INBOX_MAX:
            session.end(NOT_RUNNING, retry=True)

    def leave(self, session: VolunteerSession) -> None:
        _, task = self._upstream.pop(session)
        task.cancel()

    def _read_link(self) -> tuple[str, str]:
        """Raise `OSError`. The port of a holder that has gone may belong to another account by now."""
        if not self.folder.has_runner():
            raise ConnectionRefusedError
        url, _, token = (self.folder.path / LINK_FILE).read_text().partition("#token=")
        return url, token

    async def _fetch(self, path: str) -> bytes | None:
        with suppress(OSError, ClientError, TimeoutError):  # the holder is away, which the page then says
            url, token = self._read_link()
            async with (
                ClientSession(headers={"X-Zlb-Token": token}, timeout=ClientTimeout(ANSWER_S)) as client,
                client.get(f"{url}/{path}") as response,
            ):
                return await response.read() if response.ok else None
        return None

    async def _pass_on(self, session: VolunteerSession, inbox: asyncio.Queue[str]) -> None:
        with suppress(OSError, ClientError, TimeoutError):
            url, token = self._read_link()
            async with ClientSession() as client:
                async with asyncio.timeout(ANSWER_S):
                    holder = await client.ws_connect(f"{url}/socket", protocols=(SUBPROTOCOL, token))
                sender = asyncio.create_task(_send_all(inbox, holder))
                try:
                    await _receive_all(holder, session)
                finally:
                    sender.cancel()
        session.end(NOT_RUNNING, retry=True)


async def _send_all(inbox: asyncio.Queue[str], holder: ClientWebSocketResponse) -> None:
    with suppress(ConnectionError):  # `_receive_all` ends too
        while True:
            await holder.send_str(await inbox.get())


async def _receive_all(holder: ClientWebSocketResponse, session: VolunteerSession) -> None:
    async for message in holder:
        if message.type is not WSMsgType.TEXT:
            return
        fields = msgspec.json.decode(message.data)
        kind = fields.pop("type")
        if kind == "end":
            session.end(**fields)
        elif kind != "credit":  # the dispatcher sends the visitor's total
            session.send(kind, **fields)
