"""Searches of `zlb.Grid` for words: a list of them reaches each machine once, and its processes test parts of it."""

from __future__ import annotations

import hashlib
import logging
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError, Executor
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Any, cast

from zlb.core.events import Event, HitFound, JobEnded, JobProgress, JobSnapshot
from zlb.core.grid_errors import JobFailed
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND, TASK_DATA_BYTES_MAX
from zlb.core.text_input import InputError, decode_words
from zlb.core.work import Hit, Oracle, SearchJob, StopRule
from zlb.drivers.input_files import UnreadableInput, read_chunks
from zlb.drivers.random_names import draw_job_id
from zlb.drivers.stop_token import StopToken
from zlb.kernels import Kernel, KernelError
from zlb.kernels.interface import WordKernel
from zlb.kernels.word_lists import cut_list, search_part
from zlb.maps.result_iterator import Results
from zlb.search.checkpoint_file import SearchCheckpoint, identify_kernel
from zlb.search.job import Job
from zlb.search.puzzle_params import count_listed
from zlb.wire.puzzle_support import NEEDS_UPGRADE, is_extended_puzzle

log = logging.getLogger(__name__)


class WordHit(Hit):
    """A hit with its text, as which it prints: a candidate of a mask, or line `n` of a list, counted from 1."""

    __module__ = "zlb.api.word_search"  # where a peer of any release finds it when unpickling
    word: str

    def __new__(cls, n: int, digest: bytes, word: str = "") -> WordHit:
        hit = super().__new__(cls, n, digest)
        hit.word = word
        return hit

    def __str__(self) -> str:
        return self.word


class WordList:
    """A list, split into parts."""

    def __init__(self, content: bytes) -> None:
        self.content, self.parts = content, cut_list(content)
        self.lines_before = [0, *accumulate(content.count(b"\n", *part) for part in self.parts)]
        """For each part; the last item is the number of all lines."""
        self._last_split: tuple[int, list[bytes]] = -1, []

    def find_part(self, line: int) -> int:
        """Return the index of the part that holds a line, which is counted from 1."""
        return bisect_right(self.lines_before, line - 1) - 1

    def read(self, line: int) -> bytes:
        """Return a word. Reading in ascending order splits each part once."""
        index = self.find_part(line)
        if self._last_split[0] != index:
            self._last_split = index, self.content[slice(*self.parts[index])].split(b"\n")
        return self._last_split[1][line - 1 - self.lines_before[index]]


class WordSearch:
    """A search that has begun: call it to see it to its end, once. `words` has those found, by their line."""

    def __init__(
        self,
        results: Results[Any],
        word_list: WordList,
        checkpoint: SearchCheckpoint,
        resumed: int,
        kernel: Kernel,
        params: Mapping[str, object],
    ) -> None:
        """`results` begin after the first `resumed` lines."""
        self.id, self.lines = checkpoint.job.id, word_list.lines_before[-1]
        self.checkpoint, self.resumed = checkpoint, resumed
        self.words = {hit.n: _read_word(word_list.read(hit.n)) for hit in checkpoint.hits}
        self._results, self._hits_wanted = results, checkpoint.job.hits_wanted
        self._began_ns = time.monotonic_ns()
        self._is_extended = is_extended_puzzle(kernel.name, params)
        self._counts_digests = bool(self._hits_wanted and count_listed(kernel, params))
        """Whether each digest counts once, so that a repeated word cannot end the search before all are found."""
        self._digests = {hit.digest for hit in checkpoint.hits}

    def __call__(self, on_event: Callable[[Event], None], stop: StopToken) -> JobEnded:
        """Report hits in the order of their lines, and how far the search is."""
        # not in a signal handler
        stop.on_request(lambda: threading.Thread(target=self._results.close).start())
        self.checkpoint.replay(on_event)
        with self.checkpoint.record(on_event) as listen:
            return self._collect(listen)

    def _collect(self, on_event: Callable[[Event], None]) -> JobEnded:
        done, status, detail = self.resumed, "exhausted" if self._hits_wanted else "complete", ""
        try:
            if 0 < self._hits_wanted <= len(self.words):
                return self._end("found", "", max(self.words))
            for tested, found in self._results:
                for place, word, digest in found:
                    line = done + place + 1
                    if line in self.words:  # the checkpoint was saved in the middle of this part
                        continue
                    if self._counts_digests:
                        if digest in self._digests:
                            continue
                        self._digests.add(digest)
                    self.words[line] = _read_word(word)
                    on_event(HitFound(self.id, line, digest, NodeId("")))
                    if len(self.words) == self._hits_wanted:
                        return self._end("found", "", line)
                done += tested
                took_ns = max(1, time.monotonic_ns() - self._began_ns)
                per_s = (done - self.resumed) * SECOND / took_ns
                on_event(JobSnapshot(self.id, ((1, done + 1),), None))
                on_event(JobProgress(self.id, self.lines, done, len(self.words), per_s, took_ns, ()))
        except CancelledError:
            status, detail = "cancelled", "interrupted"
        except TimeoutError:
            status, detail = "cancelled", "timeout"
        except JobFailed as error:  # a part could not be run
            status, detail = "failed", error.reason
        except (KernelError, KeyError, ImportError) as error:  # how older releases refuse it
            if not self._is_extended:
                raise
            status, detail = "failed", f"{NEEDS_UPGRADE} on the peers: {error}"
        finally:
            self._results.close()
        return self._end(status, detail, done)

    def _end(self, status: str, detail: str, done: int) -> JobEnded:
        took_ns = time.monotonic_ns() - self._began_ns
        return JobEnded(self.id, status, detail, len(self.words), done, done, 0, took_ns, ())


class WordJob(Job):
    """A search for words. Its hits are `WordHit`s."""

    def __init__(self, search: WordSearch) -> None:
        def make_hit(n: int, digest: bytes) -> Hit:
            return WordHit(n, digest, search.words[n])

        super().__init__(search.id, search.lines, search, make_hit=make_hit)


def start_word_search(
    grid: Executor,
    kernel: Kernel,
    words: str | Path,
    hits_wanted: int,
    timeout: float | None,
    params: Mapping[str, object],
    checkpoint_file: str | Path | None = None,
    on_engine: bool = False,
) -> WordSearch:
    """Begin to search the lines of the file `words` for `hits_wanted` hits (0: all), for `timeout` seconds at most.

    Raise `ValueError` for invalid arguments.
    """
    if not hasattr(kernel, "find_words"):
        raise KernelError(f"kernel {kernel.name} searches integers, not words")
    tester = cast(WordKernel, kernel)
    tester.find_words(params, [])  # complains of wrong parameters
    word_list = WordList(content := _read_list(Path(words)))

    def identify() -> dict[str, str]:
        return identify_kernel(kernel.name, kernel, params) | {
            "word list": hashlib.sha256(content).hexdigest()
        }

    def check(line: int) -> bytes | None:
        return dict(tester.find_words(params, [word_list.read(line)])).get(0)

    spans = ((1, word_list.lines_before[-1] + 1),) if content else ()
    job = SearchJob(
        draw_job_id(), kernel.name, b"", spans, StopRule.COUNT if hits_wanted else StopRule.ALL, hits_wanted
    )
    checkpoint = SearchCheckpoint(job, None if checkpoint_file is None else Path(checkpoint_file), identify)
    checkpoint.load(Oracle(check))
    checkpoint.save()
    first = word_list.find_part(dict(checkpoint.done).get(1, 1))
    search, parts = partial(search_part, tester, dict(params)), word_list.parts[first:]
    if on_engine:  # it would get the whole list again with each batch
        pieces, bounds = (content[a:b] for a, b in parts), [(0, b - a) for a, b in parts]
        results = grid.map(search, pieces, bounds, timeout=timeout)
    else:
        search = partial(search, content)
        if is_extended_puzzle(kernel.name, params):
            # Peers before 0.8.0 cannot unpickle this reference, so the scheduler gives their parts to others.
            vars(search)["needs"] = is_extended_puzzle
        results = grid.map(search, parts, timeout=timeout)
    assert isinstance(results, Results)
    return WordSearch(results, word_list, checkpoint, word_list.lines_before[first], kernel, params)


def _read_list(path: Path) -> bytes:
    """Return the words of a file, one a line. Raise `ValueError` if it is too large, or no text."""
    try:
        content = decode_words(read_chunks(path, TASK_DATA_BYTES_MAX), str(path), log.warning)
    except UnreadableInput as error:
        raise error.__cause__ or error from None  # programs expect FileNotFoundError and the like
    if len(content) > TASK_DATA_BYTES_MAX:
        raise InputError(str(path), f"longer than the limit of {TASK_DATA_BYTES_MAX:,} bytes in UTF-8")
    return content


def _read_word(word: bytes) -> str:
    """Return a word as text. Old lists are in Latin-1."""
    try:
        return word.decode()
    except UnicodeDecodeError:
        return word.decode("latin-1")
