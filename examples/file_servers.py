"""Write and read a file on a storage server and a directory server, which are both killed while the file is open.

    python examples/file_servers.py

The servers are stateless: only the client knows which files are open, and at which offsets.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack

from zlb.drivers.temporary_state import temporary_state
from zlb.files.posix import ProcessFiles


class Server:
    """A `zlb files` process on a free port. It is killed when `cleanup` closes."""

    def __init__(self, cleanup: ExitStack, *arguments: str) -> None:
        self.cleanup = cleanup
        self.command = [sys.executable, "-m", "zlb", "files", *arguments]
        self.start("tcp://127.0.0.1:*")

    def start(self, endpoint: str) -> None:
        """Start the process, and wait until it prints its address."""
        self.process = subprocess.Popen(
            [*self.command, "--listen", endpoint], stdout=subprocess.PIPE, text=True
        )
        self.cleanup.enter_context(self.process)
        self.cleanup.callback(self.process.kill)
        assert self.process.stdout is not None
        self.address = self.process.stdout.readline().split()[-1]

    def restart(self) -> None:
        """Kill the process, and start another on the same port."""
        self.process.kill()
        self.process.wait()
        self.start(self.address.replace("zlb://", "tcp://").rstrip("/"))


with temporary_state(), ExitStack() as cleanup:
    disk = cleanup.enter_context(tempfile.TemporaryDirectory())
    storage = Server(cleanup, "serve-blocks", disk)
    print(f"The storage server keeps numbered files at {storage.address}")
    names = Server(cleanup, "serve-names", storage.address)
    print(f"The directory server gives them names at {names.address}")

    with ProcessFiles(names.address) as files:
        writer = files.open("greeting.txt", os.O_WRONLY | os.O_CREAT)
        print("  open('greeting.txt', O_WRONLY | O_CREAT) =", writer)
        print(f"  write({writer}, b'hello, ') =", files.write(writer, b"hello, "))

        print("Both servers are killed and restarted. The file stays open.")
        storage.restart()
        names.restart()

        print(f"  write({writer}, b'world') =", files.write(writer, b"world"))
        files.close(writer)
        print(f"  close({writer})")

        reader = files.open("greeting.txt")
        print("  open('greeting.txt', O_RDONLY) =", reader)
        print(f"  read({reader}, 100) =", files.read(reader, 100))
        files.close(reader)
        print(f"  close({reader})")
