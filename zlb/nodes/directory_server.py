"""A directory server: it finds files by name. Its directories lie in the numbered files of a file server."""

import errno
from collections import deque

from zlb.core.effects import Effect, Emit, HangUp, Run
from zlb.core.errors import ErrorCode
from zlb.core.events import EndpointSilent, FileAnswered, NeighbourRefused, Stopped
from zlb.core.files import FileOperation, FileOutcome, FileResult, Lookup, Mutation
from zlb.core.formats import NewerFormat
from zlb.core.ids import Address, Endpoint, RunId
from zlb.core.message import Message
from zlb.core.work import Outcome
from zlb.nodes.file_server import FileServer
from zlb.protocols.files.calls import FileCalls
from zlb.protocols.files.directories import Directories, Steps
from zlb.wire.file_messages import FileReply
from zlb.wire.transport_messages import TransferProgress

START, CLEANING = RunId(0), RunId(-1)
"""Operations of the server itself. Those of clients are numbered from 1."""


class DirectoryServer:
    """Performs operations on names. Clients read and write content directly at the file server at `files`.

    It remembers nothing that it cannot find there again. `boot` numbers its start, `name` is its own at that server.
    """

    def __init__(self, boot: int, name: str, files: Endpoint) -> None:
        self._server = FileServer(boot, files)
        self._calls = FileCalls(name, files)
        self._directories = Directories()
        self._is_waiting = False
        """Whether it was said that no file server answers."""
        self._waiting: deque[tuple[RunId, Steps[FileResult | None]]] = deque()
        """Changes, which follow one another; the first is being made."""
        self._asked: dict[int, tuple[RunId, Steps[FileResult | None]]] = {}
        """By the sequence of a request to the file server: the operation that waits for its answer."""

    def deadline(self) -> int:
        """Return the time in ns at which to repeat requests to a silent file server."""
        return self._calls.deadline()

    def on_start(self, now: int) -> list[Effect]:
        """Look for the root directory. There may be no file server, or one with directories of its own."""
        return self._perform(now, [Run(START, Lookup(b""))])

    def on_tick(self, now: int) -> list[Effect]:
        """Repeat requests to a silent file server."""
        effects = self._calls.on_tick(now)
        if HangUp(self._calls.server) in effects and not self._calls.is_answered and not self._is_waiting:
            self._is_waiting = True
            effects.append(Emit(EndpointSilent(self._calls.server)))
        return effects

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Begin the request of a client, or continue with an answer of the file server."""
        if src != self._calls.server:
            return self._perform(now, self._server.on_message(now, src, message))
        if isinstance(message, TransferProgress):
            self._calls.on_progress(now)
        return (
            self._perform(now, self._calls.on_reply(now, message)) if isinstance(message, FileReply) else []
        )

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Never called: this node runs nothing."""
        return []

    def on_stop(self, now: int) -> list[Effect]:
        """End at once. Clients repeat their requests when the server is back."""
        return self._server.on_stop(now)

    def _perform(self, now: int, effects: list[Effect]) -> list[Effect]:
        """Perform the runs that the file server's node asks for, and take in what follows."""
        out: list[Effect] = []
        todo = deque(effects)
        while todo:
            match todo.popleft():
                case Run(run_id, FileOperation() as operation):
                    steps = self._directories.perform(operation)
                    if isinstance(operation, Mutation):
                        self._waiting.append((run_id, steps))
                    if not isinstance(operation, Mutation) or len(self._waiting) == 1:
                        todo.extend(self._take_step(now, run_id, steps))
                case Emit(FileAnswered(sequence=sequence) as answer):
                    todo.extend(self._take_step(now, *self._asked.pop(sequence), answer))
                case effect:
                    out.append(effect)
        return out

    def _take_step(
        self, now: int, run_id: RunId, steps: Steps[FileResult | None], answer: FileAnswered | None = None
    ) -> list[Effect]:
        """Continue an operation until it needs the file server, or ends."""
        try:
            if answer is not None and answer.error:
                question = steps.throw(OSError(getattr(errno, answer.error, errno.EIO), answer.error))
            else:
                question = steps.send(None if answer is None else answer.result)
        except StopIteration as end:
            return self._end(now, run_id, FileOutcome("", end.value))
        except NewerFormat as error:
            why = f"cannot be used: {error}"
            return [Emit(NeighbourRefused(self._calls.server, ErrorCode.VERSION, why)), Emit(Stopped())]
        except OSError as error:
            return self._end(now, run_id, FileOutcome(errno.errorcode.get(error.errno or 0, "EIO")))
        sequence, effects = self._calls.ask(now, question)
        self._asked[sequence] = run_id, steps
        return effects

    def _end(self, now: int, run_id: RunId, outcome: FileOutcome) -> list[Effect]:
        if run_id == START:
            if not outcome.error:
                self._waiting.append((CLEANING, self._directories.remove_nameless()))
                return self._take_step(now, *self._waiting[0]) if len(self._waiting) == 1 else []
            why = "serves a plain directory; start it with zlb files serve-blocks instead"
            return [Emit(NeighbourRefused(self._calls.server, ErrorCode.KIND, why)), Emit(Stopped())]
        effects = [] if run_id == CLEANING else self._server.on_done(now, run_id, outcome)
        if self._waiting and self._waiting[0][0] == run_id:
            self._waiting.popleft()
            if self._waiting:
                effects += self._take_step(now, *self._waiting[0])
        return effects
