"""The two networks that the storm can run on. Each places the named processes, and the `USER` who submits work."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.daemons import Site
from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet
from tests.support.ports import free_ports
from zlb.protocols.membership.admission import GridRole

USER = "user"
HOME_LINKS: dict[str, dict[str, Any]] = {
    "peer-2": {"nat": True, "rtt_ms": 80, "uplink": "1mbit"},
    "peer-3": {"nat": True, "uplink": "256kbit"},
    USER: {"nat": True, "rtt_ms": 20, "uplink": "10mbit"},
}


def make_site(state_dir: Path, prefix: tuple[str, ...] = ()) -> Site:
    kept = {name: value for name, value in os.environ.items() if not name.startswith("ZLB_")}
    kept["ZLB_STORE_DIR"] = os.environ.get("ZLB_STORE_DIR", "")
    return Site(
        kept | {"ZLB_STATE_DIR": str(state_dir), "PYTHONFAULTHANDLER": "1", "PYTHONUNBUFFERED": "1"}, prefix
    )


class Loopback:
    """One machine without keys. Each endpoint has two spellings."""

    def __init__(self, names: Sequence[str], folder: Path) -> None:
        ports = zip(names, free_ports(len(names)), strict=True)
        self.endpoints = {
            name: [f"tcp://127.0.0.1:{port}", f"tcp://localhost:{port}"] for name, port in ports
        }
        self.sites = dict.fromkeys((*names, USER), make_site(folder / "state"))
        self.function_options: tuple[str, ...] = ()


class HomeNetworks:
    """A grid with a machine for each process. Those in `HOME_LINKS` are behind NAT."""

    def __init__(self, names: Sequence[str], folder: Path, internet: Internet) -> None:
        grid = GridMachines(internet, folder / "state")
        self.machines = {
            name: grid.add(
                name,
                GridRole.TRACKER if "tracker" in name else GridRole.SUBMITTER,
                **HOME_LINKS.get(name, {}),
            )
            for name in (*names, USER)
        }
        self.endpoints = {name: [self.machines[name].endpoint(port)] for port, name in enumerate(names, 7001)}
        self.sites = {
            name: make_site(machine.state_dir, machine.host.command())
            for name, machine in self.machines.items()
        }
        self.function_options = "--functions-from", self.machines[USER].fingerprint
