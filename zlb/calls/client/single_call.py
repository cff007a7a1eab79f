"""One `submit`: a call that is its own entry in the queue, and whose result goes to a future."""

import os
import shutil
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import Call, may_prefetch, pack_spec
from zlb.calls.client.options import Options
from zlb.calls.client.tally import CallTally, format_error
from zlb.calls.exchange.results import SCALARS
from zlb.calls.future import Future, snapshot_result
from zlb.calls.packing.call_batch import Batch, BatchEnd, Returned
from zlb.calls.packing.pickled_calls import describe_call, name_of, pack_calls, unpack_results
from zlb.workspace.inputs.input_files import CallFiles, collect_files
from zlb.workspace.moved_in.named_spares import warn_of_spares
from zlb.workspace.outputs.expected_outputs import ExpectedOutputs
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.calls.client.answer_comparison import PeerAnswer


class SingleCall(Call):
    """The call of one `submit`. It adds itself to `queue`, and is also a `BatchSource`."""

    _tally: CallTally | None = None
    """None for local calls, whose tally nobody could see."""

    def __init__(
        self,
        queue: CallQueue,
        options: Options,
        function: Callable[..., Any],
        row: tuple[Any, ...],
        keywords: dict[str, Any],
        packed_files: CallFiles | None = None,
    ) -> None:
        """`packed_files` are for a call whose arguments hold no file."""
        self.options = options
        if not keywords and SCALARS.issuperset(map(type, row)):  # they hold no file
            arguments, inputs = pack_calls([row], keywords, "")
            files = None
        else:
            (arguments, inputs), files = collect_files(pack_calls, [row], keywords, name_of(function))
        if arguments.may_name_spare() and function is not shutil.rmtree:  # by which zlb removes a spare
            warn_of_spares([row, keywords])
        files = files or packed_files
        if inputs and options.project_root:
            for unfinished in [future for future in inputs.values() if not future.done()]:
                unfinished.add_done_callback(_warn_of_late_files)
        spec = pack_spec(queue, options, function, arguments)
        super().__init__(queue, spec, arguments, inputs)
        if spec.files:
            files = spec.files.merge(files)
        if files:
            self.add_files(files, os.getcwd())
            self._expected = ExpectedOutputs(options.outputs, self._directory, spec.name)
        if inputs:
            self._snapshots = {index: snapshot_result(future) for index, future in inputs.items()}
        self.future: Future[Any] = Future(self._interrupt, self.has_started)
        self.future.function_name = spec.name
        queue.begin(self)
        if queue.is_remote:
            self._tally = queue.tallies.add_call(spec.name)
        self.start()

    def can_wait(self, ahead_ns: int) -> bool:
        expected_ns = self._queue.durations_ns.get(self._spec.name, 0)
        return 0 < expected_ns <= ahead_ns and not self.history and may_prefetch(self.options)

    def take(self) -> Batch | None:
        return self.make_batch(self._queue.durations_ns.get(self._spec.name, 0))

    def finish_input(self, wait: bool) -> None:
        pass

    def _interrupt(self, future: Future[Any]) -> None:
        self.cancel(running=True)

    def cancel(self, running: bool) -> None:
        if running:
            self.future.cancel()  # at once, without waiting for the runner
        super().cancel(running)

    def _enqueue(self, is_retry: bool) -> None:
        self._queue.offer(self, first=is_retry)

    def _describe(self) -> str:
        return describe_call(self._spec.name, self._arguments)

    def _on_end(self, batch: Batch, end: BatchEnd) -> None:
        self.future.output, self.future.where = batch.output.decode(errors="replace"), batch.where
        super()._on_end(batch, end)

    def _on_returned(self, batch: Batch, returned: Returned) -> None:
        if type(returned.results) is not bytes:
            self.future.remote_result = getattr(returned.results, "remote", None)
        try:
            values, errors = unpack_results(returned.results, batch.where)
        except BaseException as error:  # noqa: BLE001 - unpickling imports modules, which may even exit
            values = []
            errors = {0: error}
        self._finish(values, errors, returned.busy_ns, returned.last_error)

    def _on_answered(self, answer: PeerAnswer, is_unchecked: bool) -> None:
        self.future.where = answer.where
        self._finish(answer.values, answer.errors, answer.busy_ns, "")

    def _finish(self, values: list[Any], errors: dict[int, BaseException], busy_ns: int, trace: str) -> None:
        durations = self._queue.durations_ns
        name = self._spec.name
        durations[name] = (durations.get(name, busy_ns) + busy_ns) // 2
        failure = errors.popitem()[1] if errors else None
        if self._tally:
            trace = "" if failure is None else trace or format_error(failure)
            self._tally.add(1, self.where, failure is not None, trace)
        if self.options.outputs and failure is None:
            self._expected.add(self.outputs.names)
            self._expected.report_missing()
        if self.options.project_root and (self.outputs.names or self.outputs.deleted):
            self.future.has_changed_project = True
        self.future.finish(values[0] if failure is None else None, failure)
        self._queue.end(self)

    def _on_failed(self, error: BaseException) -> None:
        if self._tally:
            self._tally.add(1, self.where, 1, format_error(error))
        self.future.finish(None, error)
        self._queue.end(self)

    def _on_cancelled(self) -> None:
        if self._tally:
            self._tally.expect(-1)
        try:
            self.future.cancel()
        finally:  # a callback may exit
            self._queue.end(self)


def _warn_of_late_files(argument: object) -> None:
    if isinstance(argument, Future) and argument.has_changed_project:
        text = f"a call that takes the future of {argument.function_name} does not get the files that this has written"
        warn_once("files of a future", f"{text}: if it needs them, submit it after result() has returned")
