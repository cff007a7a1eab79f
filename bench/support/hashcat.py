"""Runs hashcat 8 as a rival: a mask attack on digests that no candidate has. It must be on `PATH`.

On the CPU it needs an OpenCL runtime (Debian: `pocl-opencl-icd`). The first run of each mode compiles for about half a
minute; hashcat caches the result.
"""

import json
import os
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import click

from support.common import read_cpu_s
from zlb.kernels.hashes.puzzles.chain import read_chain

ENCODING, MASK = "[a-z]:7", "?l" * 7
"""The same candidates, as zlb and as hashcat write them."""
OPTIONS = (
    *("--attack-mode=3", "--optimized-kernel-enable", "--workload-profile=3",),
    *("--potfile-disable", "--restore-disable", "--logfile-disable"),
    *("--quiet", "--status", "--status-json", "--status-timer=1"),
)  # fmt: skip
ON_CPU = "--opencl-device-types=1", "--force"
CPU_S = 3
"""The CPU time of a measurement. hashcat counts its progress in steps of up to 0.1 s."""


class Attack(NamedTuple):
    """A puzzle for both programs. `mode` is hashcat's number for `kernel` followed by `then`."""

    kernel: str
    mode: int
    then: str | None = None
    mask: str | None = None
    """By default the candidates are those of `ENCODING`, which older releases of zlb can search too."""
    digest_count: int = 1
    mark: str = ""
    """What hashcat wants before each digest."""

    @property
    def digests(self) -> list[bytes]:
        rests = (b"%d" % number for number in range(self.digest_count))
        return read_chain(self.kernel, then=self.then).digests(b"not in the mask", rests)

    @property
    def params(self) -> dict[str, object]:
        params: dict[str, object] = {"encoding": f"mask:{self.mask}" if self.mask else ENCODING}
        if self.then:
            params["then"] = self.then
        if self.digest_count > 1:
            return params | {"digests": self.digests}
        return params | {"digest": self.digests[0]}

    def make_command(self, scratch: Path, devices: Sequence[str] = ON_CPU) -> list[str]:
        """Write the digests into the directory `scratch`, and return hashcat's command."""
        file = scratch / "digests.txt"
        file.write_text("".join(f"{self.mark}{digest.hex()}\n" for digest in self.digests))
        session = f"--session=zlb{os.getpid()}"
        return [
            "hashcat",
            f"--hash-type={self.mode}",
            session,
            *OPTIONS,
            *devices,
            str(file),
            self.mask or MASK,
        ]


ATTACKS = {
    "md5": Attack("md5", 0),
    "md5, mask": Attack("md5", 0, mask="?u?l?l?l?l?l-?d?d"),
    "md5, 1,000 digests": Attack("md5", 0, digest_count=1000),
    "md5(hex(md5))": Attack("md5", 2600, then="hex,md5"),
    "sha1": Attack("sha1", 100),
    "sha256": Attack("sha256", 1400),
    "sha512": Attack("sha512", 1700),
    "keccak256": Attack("keccak256", 17800),
    "sha3_256": Attack("sha3_256", 17400),
    "blake2b": Attack("blake2b", 600, mark="$BLAKE2$"),
    "sha256, twice": Attack("sha256d", 21400),
}
GPU_ATTACKS = {name: attack._replace(mask="?a" * 8) for name, attack in ATTACKS.items() if not attack.mask}
"""A GPU finishes the shorter masks within a second."""


def read_progress(line: str) -> int | None:
    """Return the number of hashes so far, or None if this is not a status line."""
    if not line.startswith("{"):
        return None
    return int(json.loads(line)["progress"][0])


def measure(attack: Attack) -> float:
    """Return hashes per CPU-second, counted from the first status line with progress, so without start-up."""
    printed, first_count, first_cpu_s = "", 0, 0.0
    with (
        tempfile.TemporaryDirectory() as scratch,
        subprocess.Popen(
            attack.make_command(Path(scratch)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as hashcat,
    ):
        assert hashcat.stdout is not None
        try:
            for line in hashcat.stdout:
                count = read_progress(line)
                if count is None:
                    printed += line
                    continue
                cpu_s = read_cpu_s(hashcat.pid)
                if not first_count:
                    first_count, first_cpu_s = count, cpu_s
                elif cpu_s - first_cpu_s >= CPU_S:
                    return (count - first_count) / (cpu_s - first_cpu_s)
        finally:
            hashcat.terminate()
    raise click.ClickException(
        f"hashcat ended before {attack.kernel} was measured: {printed[-300:].strip()!a}"
    )
