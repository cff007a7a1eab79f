"""`--engine` of `zlb submit` and `zlb run`: the options that it excludes, and the connection to its cluster."""

import logging
import os
import warnings
from collections.abc import Mapping
from typing import Any

import click
from click.core import ParameterSource

from zlb.calls.engines.connection import ClusterConnection, connect
from zlb.cli.options import command as shared

_OTHER_TARGETS = dict.fromkeys(("local", "peer", "tracker"), "the work runs on the engine")
LIBRARY_LOGGERS = ("distributed", "tornado", "asyncio", "ray")


def drop_conflicts(ctx: click.Context, reasons: Mapping[str, str]) -> None:
    """Refuse the options in `reasons` if they were typed. Clear those that come from variables, with a warning."""
    from_variable = ctx.get_parameter_source("engine") is ParameterSource.ENVIRONMENT
    for param in ctx.command.params:
        name = param.name or ""
        why, source = (_OTHER_TARGETS | dict(reasons)).get(name), ctx.get_parameter_source(name)
        if not why or source is ParameterSource.DEFAULT or ctx.params[name] is False:
            continue
        if source is ParameterSource.COMMANDLINE:
            engine = "ZLB_ENGINE" if from_variable else "--engine"
            raise click.UsageError(f"{engine} and --{name} cannot be combined: {why}")
        shared.complain(ctx, f"warning: ignoring {param.get_error_hint(ctx)}: {why}")
        ctx.params[name] = False if ctx.params[name] is True else None


def connect_quietly(ctx: click.Context) -> ClusterConnection:
    """Connect without the tracebacks that Dask and Ray log: the connection reports each failure in one line."""
    make_record = logging.getLogRecordFactory()

    def demote(*arguments: Any, **options: Any) -> logging.LogRecord:
        """Both libraries set the levels and handlers of their loggers themselves, at several moments."""
        record = make_record(*arguments, **options)
        if (record.name or "").partition(".")[0] in LIBRARY_LOGGERS:
            record.levelno = -1
        return record

    logging.setLogRecordFactory(demote)
    warnings.filterwarnings("ignore", module=r"(distributed|ray)\b")
    os.environ.setdefault("RAY_DISABLE_FAILURE_SIGNAL_HANDLER", "1")  # it prints a stack trace on SIGTERM
    return connect(ctx.params["engine"])
