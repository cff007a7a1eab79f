"""The one way to start a map: for `Grid.map`, `zlb run` and a keeper's runner."""

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import CallPacking, CallSpec, pack_spec
from zlb.calls.client.options import Options
from zlb.calls.client.tally import CallTally
from zlb.calls.exchange.unpickling import IS_MAP
from zlb.maps.input_reader import MapInput
from zlb.maps.map_calls import MapCalls
from zlb.maps.plan import MapPlan
from zlb.maps.result_iterator import Results

if TYPE_CHECKING:
    from zlb.maps.journal import Journal
    from zlb.maps.result_writer import ResultWriter


class MapSink(NamedTuple):
    """Who learns of a map's attempts and results, besides the consumer of its iterator."""

    writer: ResultWriter | None = None
    journal: Journal | None = None
    watch: Callable[[MapCalls], None] | None = None
    """Gets the map before any call starts, to observe, pause or cancel it."""


def pack_map(packing: CallPacking, options: Options, function: Callable[..., Any]) -> CallSpec:
    spec = pack_spec(packing, options, function)
    return spec._replace(function=spec.function._replace(key=spec.function.key | IS_MAP))


def open_map(queue: CallQueue, plan: MapPlan, spec: CallSpec, rows: MapInput, sink: MapSink) -> Results[Any]:
    """Start a call of `spec` for each row, and return the results. From here on, the map closes the sink's writer."""
    order = plan.order if plan.ordered else None
    try:
        calls = _assemble(queue, plan, spec, rows, sink)
    except BaseException:
        if sink.writer:
            sink.writer.discard()
        raise
    buffer = calls.buffer
    if sink.watch:
        sink.watch(calls)
    calls.begin()
    deadline = None if plan.timeout is None else time.monotonic() + plan.timeout
    results: Results[Any] = Results(buffer, deadline, order, plan.return_exceptions)
    try:
        if plan.progress:
            _show_progress(buffer.tally, plan.progress)
        buffer.read(0, deadline)
    except BaseException:  # a Ctrl-C, or a `SystemExit` of the input
        results.close()
        raise
    if order is not None:  # the result that is wanted next may be that of the last call
        buffer.read_rest(wait=False)
    return results


def _assemble(queue: CallQueue, plan: MapPlan, spec: CallSpec, rows: MapInput, sink: MapSink) -> MapCalls:
    calls = MapCalls(queue, plan, spec, rows, sink.writer, sink.journal)
    if plan.halt:
        from zlb.maps.halting import HaltCounter

        calls.halt = HaltCounter(plan.halt, calls.buffer.tally.read())
    return calls


def _show_progress(tally: CallTally, label: bool | str) -> None:
    from zlb.progress.map_bar import ProgressBar

    if isinstance(label, str):
        tally.name = label
    tally.on_finished = ProgressBar(tally.read).close
