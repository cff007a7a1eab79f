"""A real Bitcoin node with networking off. `.ci/unpack-bitcoind` provides the program."""

import base64
import json
import os
import shutil
import subprocess
import time
from contextlib import closing
from decimal import Decimal
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "zlb-tests", "bitcoin")
PROGRAM = shutil.which("bitcoind", path=CACHE) or shutil.which("bitcoind")
MISSING = "needs bitcoind: run .ci/unpack-bitcoind"
OFFLINE = ["-networkactive=0", "-connect=0", "-listen=0", "-dnsseed=0", "-listenonion=0", "-natpmp=0"]
SETTINGS = "corepolicy=1\nfallbackfee=0.0002\nkeypool=10\nprinttoconsole=0\npar=1\nunsafesqlitesync=1\n"


class BitcoindError(Exception):
    pass


class Bitcoind:
    def __init__(self, directory: Path, port: int, *options: str, chain: str = "regtest") -> None:
        directory.mkdir(exist_ok=True)
        (directory / "bitcoin.conf").write_text(SETTINGS)  # where Bitcoin Core ignores those of Knots
        self.port = port
        self.cookie = directory / chain / ".cookie"
        self.options = "--rpc", f"http://127.0.0.1:{self.port}", "--cookie", str(self.cookie)
        """For `zlb mine`."""
        self._arguments = f"-{chain}", f"-datadir={directory}", f"-rpcport={self.port}", *OFFLINE, *options

    def __enter__(self) -> Self:
        self.start()
        self("createwallet", "test", False, False, "", False, True, True)
        return self

    def __exit__(self, *error: object) -> None:
        self.kill()

    def start(self) -> None:
        assert PROGRAM is not None, MISSING
        self.process = subprocess.Popen([PROGRAM, *self._arguments])
        deadline = time.monotonic() + 60
        while True:
            try:
                self("getblockcount")
                return
            except OSError, BitcoindError:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    self.kill()
                    raise
                time.sleep(0.05)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def __call__(self, method: str, *params: object) -> Any:
        headers = {"Authorization": f"Basic {base64.b64encode(self.cookie.read_bytes()).decode()}"}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
            connection.request(
                "POST", "/", json.dumps({"method": method, "params": params}, default=str), headers
            )
            answer = json.loads(
                connection.getresponse().read() or '{"error": "refused"}', parse_float=Decimal
            )
        if answer["error"]:
            raise BitcoindError(answer["error"])
        return answer["result"]

    def new_address(self, kind: str = "bech32") -> str:
        return str(self("getnewaddress", "", kind))

    def received(self, address: str) -> int:
        """Return the satoshis that the wallet has seen in the best chain, immature ones included."""
        return int(self("getreceivedbyaddress", address, 1, True) * 10**8)
