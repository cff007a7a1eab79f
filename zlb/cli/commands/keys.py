"""`zlb keys show`: the key this machine signs certificates with."""

from pathlib import Path

import click

from zlb.cli.options import command as shared
from zlb.cli.options.command import option


@shared.group("keys")
def keys() -> None:
    """Show the key with which this machine signs Python functions and certificates."""


@keys.command("show")
@shared.state_dir_option("Key", "Where the key is kept.")
@option("--json", heading="Output", is_flag=True, help="One JSON object.")
def show(state_dir: Path, json: bool) -> None:
    """Print the public key, for zlb verify --key, and its fingerprint, for --functions-from.

    The key is created if there is none.
    """
    from zlb.membership.signing_key import FILE, own_key

    key = own_key(state_dir)
    public, file = key.public.hex(), str(state_dir / FILE)
    if json:
        fields = {"event": "key", "public": public, "fingerprint": key.fingerprint, "file": file}
        click.echo(shared.as_json(fields))
        return
    for label, text in (("public key", public), ("fingerprint", key.fingerprint), ("file", file)):
        click.echo(f"{label:11} {text}")
