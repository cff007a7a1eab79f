"""Lets browsers join a held search. Its holder serves them on loopback, and `browsers/relay.py` passes them on."""

import math
from contextlib import ExitStack

from zlb.browsers.desks import KernelDesk
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.relay import LINK_FILE
from zlb.browsers.server import LendingServer
from zlb.browsers.site import WebOptions
from zlb.browsers.tab_runs import TabRuns
from zlb.browsers.tabs import Tabs
from zlb.core.held_searches import SENT
from zlb.core.ids import NodeId
from zlb.drivers.system.durable_files import replace_file
from zlb.jobs.folder import JobFolder
from zlb.protocols.tracker.queries import JobView
from zlb.search.kernel_runs import Accuse, KernelRuns
from zlb.sent.desk_calls import DeskCalls


def add_tabs(
    home: KernelRuns,
    desk: DeskCalls,
    accuse: Accuse,
    folder: JobFolder,
    view: JobView,
    stack: ExitStack,
    confirms: bool,
) -> TabRuns:
    """Raise `OSError` or `ZlbError` if the link cannot be made."""
    line = view.line
    job = OfferedJob(line.name or line.job, line.kernel.removeprefix(SENT), own_code=True)
    server = LendingServer(WebOptions(("127.0.0.1", 0), lend_s=math.inf), job, folder.state_dir, line.job)
    stack.callback(server.close)
    replace_file(folder.path / LINK_FILE, server.url.encode(), 0o600)
    runs = TabRuns(home, KernelDesk(desk), accuse, confirms=confirms)
    for accusation in view.accused:
        if accusation.is_browser:
            runs.ban(NodeId(accusation.node), accusation.why)
    server.lend(Tabs(runs, line.job, job, is_relayed=True))
    return runs
