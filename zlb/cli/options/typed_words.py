"""Splits a command line as click does, but without defaults, variables, conversions or callbacks.

click has no public parser. So the line goes to a twin of the command, whose options only collect their values.
"""

from collections.abc import Sequence
from typing import NamedTuple

import click


class TypedWords(NamedTuple):
    """What a command line itself says."""

    options: dict[click.Option, tuple[str | bool, ...]]
    """The options that occur, with a value for each occurrence."""
    arguments: list[str]

    def warn_of_repeats(self) -> None:
        """click silently keeps the last value of an option."""
        for option, values in self.options.items():
            if len(values) > 1 and not (option.multiple or option.is_flag):
                name = next((name for name in option.opts if name.startswith("--")), option.opts[0])
                click.echo(
                    f"warning: {name} is given {len(values)} times; only the last one counts", err=True
                )


def read_typed(ctx: click.Context, words: Sequence[str]) -> TypedWords:
    """Read a line for the command of `ctx`. Raise `click.UsageError` for an unknown option or a missing value."""
    options = [param for param in ctx.command.get_params(ctx) if isinstance(param, click.Option)]
    named = {f"option_{number}": option for number, option in enumerate(options)}
    collectors = [_make_collector(name, option) for name, option in named.items()]
    twin = click.Command(ctx.info_name, params=collectors, add_help_option=False)
    parsed = twin.make_context(
        ctx.command_path,
        list(words),
        allow_extra_args=True,
        allow_interspersed_args=ctx.allow_interspersed_args,
        ignore_unknown_options=ctx.ignore_unknown_options,
        token_normalize_func=ctx.token_normalize_func,
    )
    return TypedWords({named[name]: values for name, values in parsed.params.items() if values}, parsed.args)


def _make_collector(name: str, option: click.Option) -> click.Parameter:
    names = [name, *option.opts, *option.secondary_opts]
    if option.is_flag:
        return click.Option(names, multiple=True, is_flag=True, default=())
    if isinstance(option.flag_value, str):  # its value is optional
        return click.Option(names, multiple=True, is_flag=False, flag_value=option.flag_value)
    return click.Option(names, multiple=True)
