"""Every command warns if an option that takes one value is repeated."""

import click
import pytest

from zlb.cli.main import zlb
from zlb.cli.options.command import CliCommand
from zlb.cli.options.typed_words import read_typed


def list_commands(command):
    yield command
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            yield from list_commands(command.get_command(ctx, name))


@pytest.mark.slow
def test_each_option_of_each_command_is_read():
    for command in list_commands(zlb):
        assert isinstance(command, CliCommand)
        words, expected = [], {}
        for option in command.params:
            if isinstance(option, click.Option):
                assert option.nargs == 1 and not option.count, "teach read_typed this kind of option"
                for name in (*option.opts, *option.secondary_opts):
                    words += [name] if option.is_flag else [name, "x"]
                    expected[option] = (*expected.get(option, ()), option.is_flag or "x")
        context = click.Context(command, **command.context_settings)  # click keeps its first names for --help
        assert read_typed(context, words) == (expected, [])


@pytest.mark.parametrize(
    ("line", "repeated"),
    [
        ("gateway --listen 127.0.0.1:1 --listen=127.0.0.1:2", "--listen"),
        ("submit --local --local 2 -d 1", "--local"),
        ("submit --local -d 1 --prefix --prefix", ""),
        ("submit -v -v --peer 127.0.0.1:1 --peer 127.0.0.1:2", ""),
        ("run -kj2 --jobs 3 make ::: a", "--jobs"),
        ("run --colsep , --col-sep : make ::: a", "--colsep"),
        ("run -j2 make -j3 -j4 ::: a", ""),
    ],
)
def test_only_a_lost_value_is_reported(line, repeated, capsys):
    name, *words = line.split()
    zlb.get_command(click.Context(zlb), name).make_context(name, words)
    warning = f"warning: {repeated} is given 2 times; only the last one counts\n"
    assert capsys.readouterr().err == (warning if repeated else "")
