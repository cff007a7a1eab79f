"""Headless Firefox, driven by WebDriver BiDi. Playwright needs a build of its own."""

import asyncio
import itertools
import json
import re
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import aiohttp

from tests.support.processes import ENOUGH_S
from tests.support.waiting import wait_until

FIREFOX = shutil.which("firefox-esr") or shutil.which("firefox")
FIND_TEXT = """new Promise(function poll(resolve) {
  const found = [...document.querySelectorAll(%s)].find(one => one.checkVisibility() && one.textContent.includes(%s));
  if (found) resolve(found);
  else setTimeout(poll, 50, resolve);
})"""
ENTER = "\ue007"


@contextmanager
def open_firefox(home: Path) -> Iterator[str]:
    """Yield the URL of its WebSocket. It resolves no names, so that it cannot call home."""
    with (home / "user.js").open("a") as preferences:
        preferences.write('user_pref("network.dns.disabled", true);\n')
    command = [FIREFOX, "--headless", "--no-remote", "--profile", str(home), "--remote-debugging-port=0"]
    log = home / "log"
    with (
        log.open("w") as output,
        subprocess.Popen(command, stderr=output, env={"HOME": str(home)}) as firefox,
    ):
        try:
            wait_until(lambda: "ws://" in log.read_text())
            yield re.search(r"ws://\S+", log.read_text())[0]
        finally:
            firefox.terminate()


class FirefoxTab:
    """One tab, with real mouse and keyboard input."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket, self._numbers = socket, itertools.count(1)
        self._context = ""

    async def open(self, url: str) -> None:
        self._context = (await self._call("browsingContext.create", type="tab"))["context"]
        await self._call("browsingContext.navigate", context=self._context, url=url, wait="complete")

    async def find(self, selector: str, text: str = "") -> dict:
        """Wait for a visible element that contains the text."""
        expression = FIND_TEXT % (json.dumps(selector), json.dumps(text))
        target = {"context": self._context}
        found = await self._call("script.evaluate", expression=expression, target=target, awaitPromise=True)
        assert found["type"] == "success", found
        return {"sharedId": found["result"]["sharedId"]}

    async def click(self, selector: str, text: str = "") -> None:
        element = await self.find(selector, text)
        await self._call(
            "script.callFunction",
            functionDeclaration="element => element.scrollIntoView({block: 'center'})",
            arguments=[element],
            target={"context": self._context},
            awaitPromise=False,
        )
        move = {"type": "pointerMove", "x": 0, "y": 0, "origin": {"type": "element", "element": element}}
        await self._act(
            "pointer", move, {"type": "pointerDown", "button": 0}, {"type": "pointerUp", "button": 0}
        )

    async def press(self, key: str) -> None:
        await self._act("key", {"type": "keyDown", "value": key}, {"type": "keyUp", "value": key})

    async def _act(self, device: str, *actions: dict) -> None:
        source = {"type": device, "id": device, "actions": actions}
        await self._call("input.performActions", context=self._context, actions=[source])

    async def _call(self, method: str, **params) -> dict:
        await self._socket.send_json({"id": next(self._numbers), "method": method, "params": params})
        answer = await self._socket.receive_json(timeout=ENOUGH_S)
        assert answer["type"] == "success", answer
        return answer["result"]

    async def begin(self) -> None:
        await self._call("session.new", capabilities={})


def drive(endpoint: str, steps: Callable[[FirefoxTab], Awaitable[None]]) -> None:
    """In a thread of its own, as Playwright may occupy the event loop of this one."""

    async def run() -> None:
        async with aiohttp.ClientSession() as client, client.ws_connect(f"{endpoint}/session") as socket:
            tab = FirefoxTab(socket)
            await tab.begin()
            await steps(tab)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, run()).result()
