"""Draws a site of gateways with the steps that it goes through, and plays them."""

import json
import traceback
from http.client import HTTPException
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.modes.gateways.site import Site
from tests.modes.gateways.steps import STEPS, await_free_slots, check_resources


class GatewaySetup(NamedTuple):
    """A scenario. Each step draws its details from `seed` alone, so that a replay may omit the others."""

    seed: int
    steps: list[str]
    pools: list[str]
    """The options by which the lines of backends differ."""
    uvloop: bool = True
    client_tls: bool = False
    backend_tls: bool = False
    checks: bool = False
    slots: int = 0
    backends: int = 2
    gateways: int = 1

    def to_json(self):
        return json.dumps(self._asdict())

    @classmethod
    def from_json(cls, text):
        return cls(**json.loads(text))


def draw_setup(seed, without=()):
    rng = Random(seed)
    pools = [kind for kind in ("host", "path", "model") if rng.random() < 0.5 and kind not in without]
    slots = rng.choice([0, 1, 2])
    backend_tls = rng.random() < 0.5
    checks = rng.random() < 0.4
    is_possible = {
        "overload": slots,
        "name_models": "model" in pools,
        "ignore_uploads": not backend_tls,
        "report_busy": slots and checks,
    }
    steps = [name for name in STEPS if is_possible.get(name, True) and name not in without]
    return GatewaySetup(
        seed,
        rng.sample(steps, min(4, len(steps))),
        pools,
        uvloop=rng.random() < 0.6,
        client_tls=rng.random() < 0.4,
        backend_tls=backend_tls,
        checks=checks,
        slots=slots,
        backends=rng.randint(1, 2),
        gateways=rng.choice([1, 1, 2]),
    )


def play_setup(setup, checkout):
    """Return the faults, and what the gateways have printed."""
    with TemporaryDirectory() as folder, Site(setup, Path(folder), checkout) as site:
        try:
            site.start()
            for name in setup.steps:
                STEPS[name](site, Random(f"{setup.seed} {name}"))
                await_free_slots(site)
            check_resources(site)
        except (AssertionError, OSError, HTTPException) as error:
            frames = traceback.extract_tb(error.__traceback__)
            places = [
                f"{frame.name}:{frame.lineno}" for frame in frames if frame.filename.endswith("steps.py")
            ]
            site.faults.append(f"{error!r} in {', '.join(places)}")
        said = "".join(log.read_text() for log in sorted(site.folder.glob("*.log")))
        if "Traceback" in said:
            site.faults.append(said[said.index("Traceback") :][:2000])
        return list(dict.fromkeys(site.faults)), said
