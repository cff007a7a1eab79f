"""The output of `zlb mine`: accepted blocks on stdout, messages and a live status on stderr, or JSON lines."""

import sys
import time

import msgspec

from zlb.cli.options.command import OutputOptions
from zlb.cli.output.status_line import is_terminal, replace_line
from zlb.cli.output.writer import Writer, retry
from zlb.core import humanize
from zlb.core.limits import OUTPUT_LAST_NS
from zlb.mining.events import (
    BlockAccepted,
    BlockEstimate,
    MiningEvent,
    MiningNotice,
    MiningWarning,
    RigStatus,
    StratumListening,
    WorkChanged,
)

LOG_STATUS_S = 60
"""The interval of status lines when stderr is not a terminal."""


class MiningDisplay:
    """Never blocks: a stalled reader must not delay a block."""

    def __init__(self, output: OutputOptions) -> None:
        self._output = output
        self._writer = Writer(retry)
        self._is_live = is_terminal(sys.stderr) and not (output.json or output.quiet)
        self._status = ""
        self._logged_at = time.monotonic()

    def on_event(self, event: MiningEvent) -> None:
        if self._writer.is_stalled:
            return
        if self._output.json:
            self._writer.out.write(msgspec.json.encode(event).decode() + "\n")
            return
        self._draw("")
        match event:
            case BlockAccepted(height, block_hash):
                self._writer.out.write(f"{height}\t{block_hash}\n")
            case MiningWarning(text):
                self._say(f"warning: {text}")
            case _ if self._output.quiet:
                pass
            case MiningNotice(text):
                self._say(text)
            case StratumListening(url):
                self._say(f"serving {url}; miners log in with their payout address as the user name")
            case BlockEstimate(rate, seconds):
                self._say(f"expected time to a block at {_describe_rate(rate)}: {humanize.seconds(seconds)}")
            case WorkChanged(previous, difficulty) if self._output.verbose:
                self._say(f"new work on {previous}, difficulty {humanize.number(difficulty)}")
            case RigStatus():
                self._status = describe_status(event)
                if not self._is_live and time.monotonic() - self._logged_at >= LOG_STATUS_S:
                    self._logged_at = time.monotonic()
                    self._say(self._status)
        self._draw(self._status)

    def summarise(self) -> None:
        self._draw("")
        if self._status:
            self._say(self._status)

    def close(self) -> None:
        self._draw("")
        self._writer.close(OUTPUT_LAST_NS)

    def _say(self, text: str) -> None:
        self._writer.err.write(humanize.text(humanize.shorten(text)) + "\n")

    def _draw(self, line: str) -> None:
        if self._is_live:
            replace_line(self._writer.err, line)


def describe_status(status: RigStatus) -> str:
    parts = [
        _describe_rate(status.hashes_per_s),
        humanize.count(status.blocks, "block"),
        humanize.count(status.peers, "peer"),
        humanize.count(status.stratum_miners, "miner") if status.stratum_miners else "",
        f"shares {status.accepted} accepted, {status.stale} stale",
        f"{status.rejected} rejected" if status.rejected else "",
        f"{humanize.seconds(status.seconds_per_share)} per share" if status.seconds_per_share else "",
        f"best {humanize.number(status.best_share)}",
    ]
    return " | ".join(filter(None, parts))


def _describe_rate(hashes_per_s: float) -> str:
    return humanize.rate(hashes_per_s).replace("/s", "H/s")
