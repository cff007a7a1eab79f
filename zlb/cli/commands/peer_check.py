"""Checks the options of a peer on this machine, and changes nothing. `zlb grid add` runs it on each host."""

from typing import Any

from zlb.cli.commands.peer import peer, read_options
from zlb.cli.options import command as shared


@shared.command("peer", params=[param for param in peer.params if param.name != "version"])
def check(**given: Any) -> None:
    read_options(given)


if __name__ == "__main__":
    check(prog_name="zlb peer")
