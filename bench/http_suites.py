"""Does `zlb gateway` treat malformed requests as suites of others want it to?

Name copies of any of these repositories; what they contain is read, not run:

* `uNetworking/h1spec`: requests, and the status that each has to get;
* `nodejs/llhttp`: requests that its strict parser refuses (`test/request/*.md`): a client gets an error;
* `narfindustries/http-garden`: requests by which servers and proxies were fooled (`TROPHIES.md`).

Behind the gateway is a server that accepts nothing but plain requests: one `Host`, one length, nothing that two
programs could read differently. It answers with the body that it got. Whatever the suite says, a request that reaches
it in any other form is a fault.

Two more run by themselves against any URL: `smuggler.py -u URL` of `defparam/smuggler`, and for WebSockets `wstest -m
fuzzingclient` of Autobahn, for Python 2.7, with a server behind the gateway that echoes messages.
"""

import asyncio
import codecs
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
from gateway import run

from tests.support.ports import free_ports
from zlb.core import humanize

SILENCE_S = 1.0
"""A gateway that says nothing for so long waits for more of the request."""
AT_ONCE = 16
FIELD = rb"[!#-'*+.0-9A-Z^-z|~-]+:[\t\x20-\x7e\x80-\xff]*\r\n"
PLAIN = re.compile(rb"[A-Z]+ /[\x21-\x7e\x80-\xff]* HTTP/1\.1\r\n((?:" + FIELD + rb")*)\r\n")
ERRORS = range(400, 600)


class Case(NamedTuple):
    """A request, and the statuses that are right; None: the server has to wait. `statuses` is empty if all are."""

    name: str
    request: bytes
    statuses: tuple[range | None, ...] = ()


def read_h1spec(path: Path) -> Iterator[Case]:
    """Yield the cases of h1spec."""
    for found in re.finditer(
        r'request: "(.*)",\s*description: "(.*)",\s*expectedStatus: (\[\[.*\]\])', path.read_text()
    ):
        ranges = re.findall(r"\[(-?\d+), ?(-?\d+)\]", found[3])
        statuses = (None if low == "-1" else range(int(low), int(high) + 1) for low, high in ranges)
        yield Case(found[2], _unescape(found[1]), tuple(statuses))


def read_llhttp(path: Path) -> Iterator[Case]:
    """Yield the requests of a page that llhttp refuses."""
    for found in re.finditer(
        r'### ([^\n]*)\n+<!-- meta={"type": "request"[^\n]*} -->\n'
        r"```http\n((?:(?!```).)*?)\n?```\n[^`]*```log\n(.*?)```",
        path.read_text(),
        re.DOTALL,
    ):
        outcome = re.search("message complete| error code=", found[3])
        if outcome and "error" in outcome[0] and "${" not in found[2]:
            text = re.sub(r"\\(\n|$)", "", found[2]).replace("\n", "\r\n")
            yield Case(f"{path.stem}: {found[1]}", _unescape(text), (ERRORS,))


def read_garden(path: Path) -> Iterator[Case]:
    """Yield requests that have fooled others."""
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if "- Payload: " in line:
            for payload in re.findall("`(.*?)`", line):
                yield Case(f"line {number}", _unescape(payload))


def _unescape(text: str) -> bytes:
    return codecs.decode(text.encode("latin1", "replace"), "unicode_escape").encode("latin1", "replace")


SUITES = {
    "h1spec": ("http_test.ts", read_h1spec),
    "llhttp": ("test/request/*.md", read_llhttp),
    "HTTP Garden": ("TROPHIES.md", read_garden),
}


def read_suite(folder: Path) -> tuple[str, list[Case]]:
    """Return the name and the cases of the suite in `folder`."""
    for name, (files, read) in SUITES.items():
        if cases := [case for path in sorted(folder.glob(files)) for case in read(path)]:
            return name, cases
    raise click.UsageError(f"{folder} is no copy of h1spec, llhttp or http-garden")


class PlainServer:
    """Answers plain requests; notes all others in `faults`."""

    def __init__(self) -> None:
        self.faults: list[bytes] = []

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer the requests of a connection."""
        head = b""
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                body = await self._read_body(head, reader)
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        except ValueError, asyncio.LimitOverrunError:
            self.faults.append(head)
        except asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError:
            pass  # the client has left, or all is tried
        writer.close()

    async def _read_body(self, head: bytes, reader: asyncio.StreamReader) -> bytes:
        """Return the body. Raise `ValueError` if the request is not plain."""
        if not (found := PLAIN.fullmatch(head)):
            raise ValueError
        fields = [line.partition(b":") for line in found[1].split(b"\r\n")]
        named = [name.lower() for name, _, _ in fields]
        value = {name.lower(): value.strip() for name, _, value in fields}
        lengths = named.count(b"content-length") + named.count(b"transfer-encoding")
        if named.count(b"host") != 1 or lengths > 1:
            raise ValueError
        if b"transfer-encoding" not in value:
            length = value.get(b"content-length", b"0")
            if length != b"%d" % int(length):  # 010 is 8 for some
                raise ValueError
            return await reader.readexactly(int(length))
        if value[b"transfer-encoding"] != b"chunked":
            raise ValueError
        body = b""
        while size := int(re.fullmatch(rb"([0-9a-f]+)\r\n", await reader.readline())[1], 16):  # type: ignore[index]
            body += await reader.readexactly(size)
            if await reader.readexactly(2) != b"\r\n":
                raise ValueError
        if await reader.readline() != b"\r\n":
            raise ValueError
        return body


async def ask(port: int, request: bytes) -> int | None:
    """Return the status of the first answer, None if the gateway is silent."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    line = b""
    try:
        writer.write(request)
        async with asyncio.timeout(SILENCE_S):
            line = await reader.readline()
            await reader.read()
    except TimeoutError, ConnectionError:
        pass
    finally:
        writer.close()
    return int(line.split()[1]) if line else None


async def try_cases(cases: list[Case], port: int, server_port: int) -> list[str]:
    """Return a line for each case that goes wrong at the gateway at `port`."""
    server, slots = PlainServer(), asyncio.Semaphore(AT_ONCE)
    await asyncio.start_server(server.answer, "127.0.0.1", server_port)

    async def find_fault(case: Case) -> str:
        async with slots:
            status = await ask(port, case.request)
        is_right = not case.statuses or any(
            status is one if one is None else status in one for one in case.statuses
        )
        return "" if is_right else f"{case.name}: {case.request[:150]!r} gets {status}"

    faults = await asyncio.gather(*map(find_fault, cases))
    return [*filter(None, faults), *(f"reached the server: {fault[:200]!r}" for fault in server.faults)]


@click.command()
@click.argument(
    "folders", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False, path_type=Path)
)
def main(folders: tuple[Path, ...]) -> None:
    """Try what the copies of suites in FOLDERS contain. Exit with 1 if something goes wrong."""
    is_wrong = False
    for folder in folders:
        name, cases = read_suite(folder)
        port, server = free_ports(2)
        where = "--listen", f"127.0.0.1:{port}", "--backend", f"127.0.0.1:{server}"
        with run(port, sys.executable, "-m", "zlb.cli.main", "gateway", *where):
            faults = asyncio.run(try_cases(cases, port, server))
        print(f"{name}: {humanize.count(len(cases), 'request')}, {humanize.count(len(faults), 'fault')}")
        print("".join(f"  {fault}\n" for fault in faults), end="")
        is_wrong |= bool(faults)
    sys.exit(is_wrong)


if __name__ == "__main__":
    main()
