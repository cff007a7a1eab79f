"""`zlb kernels`: what can be searched for."""

from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared

if TYPE_CHECKING:
    from zlb.kernels.devices.description import DeviceInfo


@shared.command("kernels")
def kernels() -> None:
    """List the installed kernels, one name per line: what zlb submit --algo takes.

    The devices that --hash-on takes are listed on stderr.
    """
    from zlb.core.errors import ZlbError
    from zlb.drivers.devices.choice import list_devices
    from zlb.kernels import kernel_names
    from zlb.kernels.devices.description import group_by_identity

    for name in kernel_names():
        click.echo(name)
    try:
        lines = list(map(_describe, group_by_identity(list_devices())))
    except ZlbError as error:
        lines = [f"no devices for --hash-on: {error}"]
    for line in lines:
        click.echo(line, err=True)


def _describe(same_gpu: list[DeviceInfo]) -> str:
    first, *others = same_gpu
    return f"{first.name}  {first.describe()}" + "".join(f", also {other.name}" for other in others)
