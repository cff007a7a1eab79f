"""`--hash-on`, the option that chooses the devices that a process hashes on."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.core.devices import CPU, read_hash_on
from zlb.membership.grid_target import GridTarget

if TYPE_CHECKING:
    from zlb.drivers.devices.choice import HashChoice


class DevicesType(types.TextType[str]):
    """A list of `cpu`, `gpu`, `all` and devices. Whether they exist is checked only where they are used."""

    name = "devices"

    def parse(self, text: str) -> str:
        return ",".join(read_hash_on(text))


def hash_on_option(heading: str) -> Callable[[shared.Function], shared.Function]:
    return shared.option(
        "--hash-on",
        heading=heading,
        type=DevicesType(),
        default=CPU,
        envvar="ZLB_HASH_ON",
        help="Devices to hash on: cpu, gpu, all, or a list such as cuda:0,cpu. zlb kernels lists them.",
    )


def find_devices(text: str) -> HashChoice | None:
    """Return None for the CPU alone. Raise `ZlbError` if the extra, a driver or a device is missing."""
    if text == CPU:
        return None
    from zlb.drivers.devices.choice import choose_devices, lacks_extra
    from zlb.drivers.extras import install_in_clone

    if lacks_extra():
        install_in_clone("gpu")
    return choose_devices(text.split(","))


def is_typed(ctx: click.Context) -> bool:
    """Return whether the command line asks for a device, which only this process could use."""
    source = ctx.get_parameter_source("hash_on")
    return ctx.params["hash_on"] != CPU and source is click.core.ParameterSource.COMMANDLINE


def add_devices(ctx: click.Context, target: GridTarget) -> GridTarget:
    """Return the target with the devices of `--hash-on`, or warn that they are not used there."""
    text = ctx.params["hash_on"]
    if not target.endpoints:
        is_default = ctx.get_parameter_source("hash_on") is click.core.ParameterSource.DEFAULT
        wants_hint = is_default and not ctx.params.get("quiet")
        return target._replace(hash_on=find_devices(text), gpu_option="--hash-on all" if wants_hint else "")
    if text != CPU:
        name = "--hash-on" if is_typed(ctx) else "ZLB_HASH_ON"
        shared.complain(
            ctx, f"warning: {name} has no effect on the peers that do this work; give it to zlb peer"
        )
    return target
