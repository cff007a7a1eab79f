"""What all commands share: grouped help, exit codes for what goes wrong, colour, one vocabulary of common options."""

import contextlib
import errno
import json
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource
from msgspec import Struct

from zlb import __version__
from zlb.cli.options import types
from zlb.cli.options.invocation import suggest
from zlb.cli.options.typed_words import read_typed
from zlb.core import endpoints, humanize
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.system.errors import is_closed_pipe
from zlb.drivers.system.shell import adapt_examples

CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"], "show_default": True, "max_content_width": 100}

PIPE_CLOSED = 141
"""The exit code when the reader of our output has gone: what a shell reports for SIGPIPE, 128 + 13."""

RAW_VALUES = "zlb.raw_values"
"""The key in `click.Context.meta` of the unparsed option values, by name."""

STATE_DIR = "zlb.state_dir"
"""The key in `click.Context.meta` of the value of `--state-dir`."""

SEED_MAX = (1 << 32) - 1
SENTENCE_MAX = 200
"""Characters of a command's first sentence; click would end it with "..." at the edge of the terminal."""

UNWRITABLE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF)
"""Errors of a full disk, or a closed stdout. For files of our own they are reported where these are written."""

Function = TypeVar("Function", bound=Callable[..., Any])


class Option(click.Option):
    """An option that `--help` shows under `heading`; without one, under the last heading."""

    def __init__(self, *args: Any, heading: str = "", **attrs: Any) -> None:
        default = attrs.get("show_default")
        if isinstance(default, str):  # click would put it in brackets of its own
            attrs |= {"show_default": False, "help": f"{attrs['help']}  [default: {default}]"}
        super().__init__(*args, **attrs)
        self.heading = heading

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        """Keep the unparsed value, so that the command can be suggested again."""
        ctx.meta.setdefault(RAW_VALUES, {})[self.name] = value
        return super().type_cast_value(ctx, value)

    def get_error_hint(self, ctx: click.Context | None) -> str:
        """Return what a bad value was given by, as people have to mend it there: the option, or a variable."""
        if ctx is not None and ctx.get_parameter_source(self.name or "") is ParameterSource.ENVIRONMENT:
            return str(self.envvar or f"{ctx.auto_envvar_prefix}_{self.name}".upper())
        return " / ".join(f"'{name}'" for name in self.opts)


class CliCommand(click.Command):
    """A command with `--version`, whose help is grouped and whose `ZlbError`s become one line and an exit code.

    Each option can be set by a variable, too: `variables`, an underscore, and its name.
    The help lists the options in `common` first.
    """

    def __init__(self, variables: str = "ZLB", common: tuple[str, ...] = (), **attrs: Any) -> None:
        settings = CONTEXT_SETTINGS | {"auto_envvar_prefix": variables}
        super().__init__(context_settings=settings, **attrs)
        self._common = common
        self.params.append(
            Option(
                ["--version"],
                is_flag=True,
                is_eager=True,
                expose_value=False,
                callback=_show_version,
                help="Show the version and exit.",
            )
        )

    def get_short_help_str(self, limit: int = SENTENCE_MAX) -> str:
        """Return the first sentence of the help, whole: lists of commands wrap it."""
        return super().get_short_help_str(max(limit, SENTENCE_MAX))

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under their headings, in the order they were declared."""
        groups: dict[str, list[tuple[str, str]]] = {}
        common: list[tuple[str, str]] = []
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None and not isinstance(param, click.Argument):  # the usage line has these
                heading = getattr(param, "heading", "") or next(reversed(groups), "Options")
                section = groups.setdefault(heading, [])
                (common if param.opts[-1] in self._common else section).append(record)
        for heading, records in {"Common options": common, **groups}.items():
            if records:
                with formatter.section(heading):
                    formatter.write_dl(records)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.epilog = self.epilog and adapt_examples(self.epilog)
        super().format_epilog(ctx, formatter)

    def main(self, *args: Any, **options: Any) -> Any:
        """Keep click from expanding `~`, `*` and variables on Windows, which would change a puzzle's text."""
        return super().main(*args, windows_expand_args=False, **options)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the arguments. `--help` and `--version` are answered here."""
        with _exit_codes(ctx):
            rest = super().parse_args(ctx, args.copy())
            if not ctx.resilient_parsing:
                read_typed(ctx, args).warn_of_repeats()
            return rest

    def invoke(self, ctx: click.Context) -> Any:
        _open_standard_streams()
        if logging.lastResort is not None:  # prints the warnings that are logged outside `log_lines`
            logging.lastResort.setFormatter(_ShortNames("zlb: %(message)s"))
        if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:  # as `zlb.cli.start` leaves it
            signal.signal(signal.SIGINT, signal.default_int_handler)
        with _exit_codes(ctx):
            return super().invoke(ctx)


@contextlib.contextmanager
def _exit_codes(ctx: click.Context) -> Iterator[None]:
    """End with the exit code that docs/reference/cli.md promises for every expected failure."""
    try:
        yield
    except ZlbError as error:
        complain(ctx, f"{error}{_explain_endpoints(ctx, error)}")
        ctx.exit(error.exit_code)
    except KeyboardInterrupt:
        ctx.exit(ExitCode.INTERRUPTED)
    except OSError as error:
        if is_closed_pipe(error):
            silence(sys.stdout)
            silence(sys.stderr)
            ctx.exit(PIPE_CLOSED)
        if error.errno not in UNWRITABLE or error.filename is not None:
            raise
        silence(sys.stdout)
        complain(ctx, f"output cannot be written: {error.strerror}")
        ctx.exit(ExitCode.FAILED)


class CliGroup(CliCommand, click.Group):
    """A group of commands that share their first word."""

    command_class = CliCommand

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options under their headings, then the commands."""
        super().format_options(ctx, formatter)
        self.format_commands(ctx, formatter)


def command(name: str, **attrs: Any) -> Callable[[Callable[..., Any]], CliCommand]:
    """Declare a command. `attrs`: `epilog`, and `variables` and `common` as of `CliCommand`."""
    return click.command(name, cls=CliCommand, **attrs)


def group(name: str, **attrs: Any) -> Callable[[Callable[..., Any]], CliGroup]:
    """Declare a group of commands."""
    return click.group(name, cls=CliGroup, **attrs)


class OutputOptions(Struct, frozen=True):
    """How results and progress are shown. `progress`: `auto`, `bar`, `plain` or `none`."""

    json: bool = False
    progress: str = "auto"
    quiet: bool = False
    verbose: bool = False


def option(*names: str, heading: str = "", **attrs: Any) -> Callable[[Function], Function]:
    """Declare an option under a heading of the help."""
    return click.option(*names, cls=Option, heading=heading, **attrs)


class _Flag(Struct):
    """The declaration of an option that does not have its name yet."""

    make_decorator: Callable[[str], Any]
    """Takes the name of the attribute."""


def flag(*short_names: str, **attrs: Any) -> Any:
    """Declare an option that is named after its attribute."""
    return _Flag(lambda name: option(*short_names, f"--{name.replace('_', '-')}", **attrs))


def named_flag(*names: str, **attrs: Any) -> Any:
    """Declare an option with exactly these names, whatever its attribute is called."""
    return _Flag(lambda name: option(*names, name, **attrs))


def shared_flag(decorator: object) -> Any:
    """Declare an option by a decorator, such as one that other commands use too."""
    return _Flag(lambda _name: decorator)


class Flags:
    """A parsed command line. A subclass declares each option once, at the attribute that holds its value."""

    @classmethod
    def declare(cls, command: Function) -> Function:
        """Add all options to a command, as a decorator."""
        for name, value in reversed(list(vars(cls).items())):
            if isinstance(value, _Flag):
                command = value.make_decorator(name)(command)
        return command


def common_options(heading: str, quiet: str, verbose: str) -> Callable[[Function], Function]:
    """`--quiet` and `--verbose`, with what they mean here, and `--color`."""
    color = option(
        "--color/--no-color",
        heading=heading,
        default=None,
        expose_value=False,
        callback=_set_color,
        is_eager=True,
        show_default="on a terminal",
        help="Turn colours on or off; NO_COLOR is honoured.",
    )

    def declare(function: Function) -> Function:
        function = color(function)
        function = option("-v", "--verbose", heading=heading, is_flag=True, help=verbose)(function)
        return option("-q", "--quiet", heading=heading, is_flag=True, help=quiet)(function)

    return declare


def listen_options(heading: str, help_text: str, **attrs: Any) -> Callable[[Function], Function]:
    """`--listen` and `--advertise`, of whatever serves others."""
    listen = option(
        "--listen", heading=heading, type=types.EndpointType(listening=True), help=help_text, **attrs
    )
    advertise = option(
        "--advertise",
        heading=heading,
        type=types.EndpointType(),
        show_default="from --listen",
        help="Endpoint that other nodes should connect to, for example behind NAT.",
    )
    return lambda function: listen(advertise(function))


def peer_option(
    heading: str,
    help_text: str,
    envvar: str | None = "ZLB_PEERS",
    port: int | None = endpoints.PEER_PORT,
    **attrs: Any,
) -> Callable[[Function], Function]:
    """`--peer`, one node or several of those that the command turns to."""
    return _endpoints_option("--peer", types.EndpointType(port=port), heading, help_text, envvar, **attrs)


def tracker_option(
    heading: str, help_text: str, envvar: str | None = "ZLB_TRACKERS", **attrs: Any
) -> Callable[[Function], Function]:
    """`--tracker`, which all commands take that talk to one."""
    kind = types.EndpointType(usual=types.DEFAULT_TRACKER, port=endpoints.TRACKER_PORT)
    return _endpoints_option("--tracker", kind, heading, help_text, envvar, **attrs)


def _endpoints_option(
    name: str, kind: types.EndpointType, heading: str, help_text: str, envvar: str | None, **attrs: Any
) -> Callable[[Function], Function]:
    return option(
        name,
        heading=heading,
        callback=_drop_repeated,
        type=kind,
        multiple=True,
        envvar=envvar,
        show_envvar=envvar is not None,
        help=help_text,
        **attrs,
    )


def engine_option(heading: str) -> Callable[[Function], Function]:
    return option(
        "--engine",
        heading=heading,
        type=types.EngineType(),
        envvar="ZLB_ENGINE",
        show_envvar=True,
        help="Run on Dask or Ray: dask:tcp://HOST:8786, dask:FILE, ray:HOST:6379 or ray:auto.",
    )


def tracker_question_options(heading: str, json_help: str) -> Callable[[Function], Function]:
    """`--tracker`, `--state-dir` and `--json` of a command that asks the trackers."""
    where = tracker_option(
        heading,
        "Any of the trackers; repeatable.",
        default=(types.DEFAULT_TRACKER,),
        show_default=f"those of this machine or its grid, else {types.DEFAULT_TRACKER}",
    )
    as_json = option("--json", heading=heading, is_flag=True, help=json_help)
    return lambda function: where(keys_option(heading)(as_json(function)))


def read_named_trackers(ctx: click.Context) -> tuple[Endpoint, ...]:
    """Return the trackers of the command line or the environment, without the option's default."""
    if ctx.get_parameter_source("tracker") is ParameterSource.DEFAULT:
        return ()
    return tuple(ctx.params.get("tracker") or ())


STATE_DIR_HELP = "Where keys, jobs, undo data and ledgers are kept."


def state_dir_option(
    heading: str, help_text: str = STATE_DIR_HELP, **attrs: Any
) -> Callable[[Function], Function]:
    """`--state-dir`, of what needs something that this machine remembers. Commands always get a directory."""
    return option(
        "--state-dir",
        heading=heading,
        callback=_choose_state_dir,
        type=click.Path(path_type=Path),
        metavar="DIR",
        show_envvar=True,
        show_default="~/.local/state/zlb",
        help=help_text,
        **attrs,
    )


def keys_option(heading: str) -> Callable[[Function], Function]:
    """`--state-dir`, of a command that connects to other nodes. Its helpers read it with `chosen_state_dir`."""
    return state_dir_option(heading, envvar="ZLB_STATE_DIR", expose_value=False)


def chosen_state_dir() -> Path:
    """Return the state directory of the running command."""
    chosen: Path = click.get_current_context().meta[STATE_DIR]
    return chosen


def seed_option(heading: str) -> Callable[[Function], Function]:
    """`--seed`, of simulations."""
    return option(
        "--seed",
        heading=heading,
        type=types.NumberType(0, SEED_MAX),
        default=1,
        help="Random seed.",
    )


def as_json(fields: Mapping[str, object]) -> str:
    """Return an object for programs, in one line."""
    return json.dumps(fields, separators=(",", ":"), allow_nan=False)


def complain(ctx: click.Context, text: str) -> None:
    """One line about what went wrong, on stderr, after the name of the command."""
    click.echo(f"{ctx.command_path}: {humanize.shorten(text)}", err=True)


def _explain_endpoints(ctx: click.Context, error: ZlbError) -> str:
    """Return the variable that the endpoints in an error come from, or the command that starts what is missing."""
    if error.exit_code is ExitCode.UNREACHABLE and _is_revoked(ctx.meta.get(STATE_DIR)):
        return f"; this machine was removed from the grid, see {suggest('doctor')}"
    for name, variable in (("tracker", "ZLB_TRACKERS"), ("peer", "ZLB_PEERS")):
        if not any(endpoint in str(error) for endpoint in ctx.params.get(name) or ()):
            continue
        if ctx.get_parameter_source(name) is ParameterSource.ENVIRONMENT:
            return f" (from {variable}{'; --local searches here' if 'local' in ctx.params else ''})"
    from zlb.membership.grid_target import GRID_FILE

    match error:
        case NobodyAnswers(role="tracker", endpoints=(types.DEFAULT_TRACKER,)):
            start = suggest("tracker")
            state_dir = ctx.meta.get(STATE_DIR)
            if state_dir and os.path.exists(state_dir / GRID_FILE):  # the grid may have trackers elsewhere
                return f". Name your grid's tracker with --tracker NAME:7101; only if it has none: {start}"
            return f". Searches are kept by trackers; to start one here: {start}"
        case NobodyAnswers(role="peer", endpoints=(types.DEFAULT_PEER,)):
            if _is_usual_port_open():
                return (
                    ". The port is open, so that peer may be frozen. Resume it, or name another with --peer"
                )
            return f". To start one here: {suggest('peer')}"
    return ""


def _is_usual_port_open() -> bool:
    import socket

    parts = endpoints.parse(types.DEFAULT_PEER)
    try:
        socket.create_connection((parts.host, int(parts.port)), timeout=0.5).close()
    except OSError:
        return False
    return True


def _is_revoked(state_dir: Path | None) -> bool:
    from zlb.membership.grid_membership import find_grid

    try:
        grid = find_grid(state_dir) if state_dir else None
    except ZlbError:  # damaged grid files must not hide the error that is being reported
        return False
    return grid is not None and grid.is_revoked


@contextlib.contextmanager
def log_lines(say: Callable[[str], None], warnings_only: bool) -> Iterator[None]:
    """Meanwhile pass on each log message to `say`, from any thread: that a kernel is compiled, for example."""
    log = logging.getLogger("zlb")
    handler = _Lines(say)
    former = log.level
    log.addHandler(handler)
    log.setLevel(logging.WARNING if warnings_only else logging.INFO)
    try:
        yield
    finally:
        log.removeHandler(handler)
        log.setLevel(former)


class _ShortNames(logging.Formatter):
    """A formatter that shows machines by their names instead of their node ids."""

    def format(self, record: logging.LogRecord) -> str:
        return humanize.shorten(super().format(record))


class _Lines(logging.Handler):
    """A log handler that passes each record to `say`."""

    def __init__(self, say: Callable[[str], None]) -> None:
        super().__init__()
        self._say = say

    def emit(self, record: logging.LogRecord) -> None:
        """Say it, as one line."""
        self._say(f"zlb: {record.getMessage()}")


def silence(stream: Any) -> None:
    """Send what is still buffered for a closed pipe to nowhere, or Python would complain about it when it ends."""
    # a stand-in without a file descriptor has nothing to complain of
    with contextlib.suppress(OSError, ValueError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, stream.fileno())
        os.close(nowhere)


def _open_standard_streams() -> None:
    """Reopen standard streams that the shell has closed (`>&-`). Otherwise a socket could get file descriptor 1."""
    for name, number, mode in (
        ("stdin", 0, os.O_RDONLY),
        ("stdout", 1, os.O_RDONLY),
        ("stderr", 2, os.O_WRONLY),
    ):
        if getattr(sys, name) is None:
            nowhere = os.open(os.devnull, mode)
            if nowhere != number:
                os.dup2(nowhere, number)
                os.close(nowhere)
            setattr(sys, name, open(number, "r" if number == 0 else "w", closefd=False))  # noqa: SIM115


def _choose_state_dir(ctx: click.Context, _param: click.Parameter, given: Path | None) -> Path:
    from zlb.drivers.system.directories import default_state_dir

    chosen = ctx.meta[STATE_DIR] = given or default_state_dir()
    return chosen


def _drop_repeated(_ctx: click.Context, _param: click.Parameter, given: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(dict.fromkeys(given))


def _show_version(ctx: click.Context, _param: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        click.echo(f"{ctx.command_path}, version {__version__}")
        ctx.exit()


def _set_color(ctx: click.Context, param: click.Parameter, value: bool | None) -> None:
    if value is None and os.environ.get("NO_COLOR"):
        value = False
    ctx.color = value
