"""Searches for words. The parts of a list are calls of a map, except that a local command may use `WordThreads`."""

import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import CancelledError, Executor
from contextlib import ExitStack
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, cast

from zlb.core.events import Event, HitsFound, JobEnded, JobProgress, JobSnapshot
from zlb.core.grid_errors import JobFailed
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.text_input import spell_word, spell_words
from zlb.core.work import Hit, Hits, Oracle, SearchJob, StopRule
from zlb.drivers.random_names import draw_job_id
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.this_process import save_address_space
from zlb.kernels import OWN, Kernel, KernelError
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.searching.words import get_finder
from zlb.kernels.host import measure_free_address_space
from zlb.kernels.interface import WordKernel
from zlb.kernels.word_lists import choose_fast_part_bytes, search_part
from zlb.pickled_names import keep_name
from zlb.search.checkpoint_file import SearchCheckpoint, identify_kernel
from zlb.search.copies.kernel_code import KernelCode
from zlb.search.job import Job
from zlb.search.puzzle_params import count_listed
from zlb.search.word_list import WordList
from zlb.search.word_threads import WordThreads, count_fitting_threads

if TYPE_CHECKING:
    from zlb.maps.result_iterator import Results

SLICE_BYTES_MIN = 4096
"""The words of a smaller slice would leave many lanes empty."""
MAP_ADDRESS_BYTES = 64 << 20
"""What the threads and modules of a map need. With a little less, those threads die, and the search would hang."""
PROGRESS_NS = 50 * MS
"""The least time between two reports of progress. Drawing one can take longer than searching a part."""


@keep_name
class WordHit(Hit):
    """A hit with its text, as which it prints: a candidate of a mask, or line `n` of a list, counted from 1."""

    word: str = ""

    def __new__(cls, n: int, digest: bytes, word: str = "") -> WordHit:
        hit = super().__new__(cls, n, digest)
        hit.word = word
        return hit

    def __str__(self) -> str:
        return self.word


class EncodedHit(WordHit):
    """A hit of an encoding. It has its text too, but prints as a plain `Hit`, on which programs rely."""

    def __repr__(self) -> str:
        return repr(Hit(*self))

    def __str__(self) -> str:
        return str(Hit(*self))


class WordSearch:
    """A search that has begun: call it to see it to its end, once. `words` has those found, by their line."""

    def __init__(
        self,
        results: Results[Any] | WordThreads,
        word_list: WordList,
        checkpoint: SearchCheckpoint,
        resumed: int,
        kernel: Kernel,
        params: Mapping[str, object],
        began_ns: int,
    ) -> None:
        """`results` begin after the first `resumed` lines."""
        self.id, self.lines = checkpoint.job.id, word_list.lines_before[-1]
        self.checkpoint, self.resumed = checkpoint, resumed
        self.words = {hit.n: spell_word(word_list.read(hit.n)) for hit in checkpoint.hits}
        self._results, self._hits_wanted = results, checkpoint.job.hits_wanted
        self._word_list = word_list
        self._began_ns = began_ns
        self._progress_at_ns = 0
        self._counts_digests = bool(self._hits_wanted and count_listed(kernel, params))
        """Whether each digest counts once, so that a repeated word cannot end the search before all are found."""
        self._digests = {hit.digest for hit in checkpoint.hits}

    def close(self) -> None:
        """Cancel what is left of the search."""
        self._results.close()

    def __call__(self, on_event: Callable[[Event], None], stop: StopToken) -> JobEnded:
        """Report hits in the order of their lines, and how far the search is."""
        # not in a signal handler
        stop.on_request(lambda: threading.Thread(target=self.close).start())
        self.checkpoint.replay(on_event)
        with self.checkpoint.record(on_event) as listen:
            return self._collect(listen)

    def _collect(self, on_event: Callable[[Event], None]) -> JobEnded:
        done, status, detail = self.resumed, "exhausted" if self._hits_wanted else "complete", ""
        try:
            if 0 < self._hits_wanted <= len(self.words):
                return self._end("found", "", max(self.words))
            for tested, found in self._results:
                if hits := self._add_hits(done + 1, found):
                    on_event(HitsFound(self.id, hits, NodeId("")))
                    if len(self.words) == self._hits_wanted:
                        return self._end("found", "", hits.numbers[-1])
                done += tested
                on_event(JobSnapshot(self.id, ((1, done + 1),), None))
                self._report_progress(on_event, done)
                self._word_list.drop(done)
        except CancelledError:
            status, detail = "cancelled", "interrupted"
        except TimeoutError:
            status, detail = "cancelled", "timeout"
        except JobFailed as error:  # a part could not be run
            status, detail = "failed", error.reason
        finally:
            self._results.close()
        return self._end(status, detail, done)

    def _add_hits(self, first_line: int, found: list[tuple[int, bytes, bytes]]) -> Hits:
        """Return those of a part that are new and wanted."""
        # A checkpoint may have been saved in the middle of this part.
        found = [hit for hit in found if first_line + hit[0] not in self.words]
        if self._counts_digests:
            found = [hit for hit in found if self._note_digest(hit[2])]
        if self._hits_wanted:
            del found[self._hits_wanted - len(self.words) :]
        lines = [first_line + place for place, _, _ in found]
        self.words.update(zip(lines, spell_words(list(map(itemgetter(1), found))), strict=True))
        return Hits(lines, map(itemgetter(2), found))

    def _note_digest(self, digest: bytes) -> bool:
        """Return whether it is new."""
        is_new = digest not in self._digests
        self._digests.add(digest)
        return is_new

    def _report_progress(self, on_event: Callable[[Event], None], done: int) -> None:
        took_ns = max(1, time.monotonic_ns() - self._began_ns)
        if took_ns >= self._progress_at_ns or done == self.lines:
            self._progress_at_ns = took_ns + PROGRESS_NS
            per_s = (done - self.resumed) * SECOND / took_ns
            on_event(JobProgress(self.id, self.lines, done, len(self.words), per_s, took_ns, ()))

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
    words: Path | IO[bytes],
    hits_wanted: int,
    timeout: float | None,
    params: Mapping[str, object],
    checkpoint_file: str | Path | None = None,
    on_engine: bool = False,
    threads: int = 0,
    code: KernelCode | None = None,
) -> WordSearch:
    """Begin to search the lines of the file `words` for `hits_wanted` hits (0: all), for `timeout` seconds at most.

    With `threads`, so many search in place of the grid if that is faster, and they fit into this process. Raise
    `ValueError` for invalid arguments. `code` is for `SearchCheckpoint`.
    """
    if not hasattr(kernel, "find_words"):
        raise KernelError(f"kernel {kernel.name} searches integers, not words")
    tester = cast(WordKernel, kernel)
    tester.find_words(params, [])  # complains of wrong parameters
    if measure_free_address_space() < math.inf:
        save_address_space()
    fast_part_bytes = choose_fast_part_bytes(tester, params)
    word_list = WordList(words, fast_part_bytes)
    with ExitStack() as on_failure:
        parts = word_list.load()
        first_parts = list(islice(parts, 1))  # `is_fast` is known from here on
        began_ns = time.monotonic_ns()
        here = None
        threads = count_fitting_threads(threads, word_list.spare_address_bytes)
        if threads and word_list.is_fast:
            finder = get_finder(cast(HashKernel, kernel).word_puzzle(params))
            here = WordThreads(finder, threads, max(SLICE_BYTES_MIN, fast_part_bytes), hits_wanted, timeout)
            on_failure.callback(here.close)
        for part in chain(first_parts, parts):
            if here and checkpoint_file is None:  # only the whole list tells whether a checkpoint fits it
                here.add(part)
        checkpoint = _open_checkpoint(tester, params, word_list, hits_wanted, checkpoint_file, code)
        first = word_list.find_part(dict(checkpoint.done).get(1, 1))
        remaining = range(first, len(word_list.parts))
        if here and checkpoint_file is not None:
            for index in remaining:
                here.add(word_list.parts[index])
        results = here or _map_parts(grid, tester, params, word_list, remaining, timeout, on_engine)
        on_failure.pop_all()
    return WordSearch(results, word_list, checkpoint, word_list.lines_before[first], kernel, params, began_ns)


def _open_checkpoint(
    kernel: WordKernel,
    params: Mapping[str, object],
    word_list: WordList,
    hits_wanted: int,
    file: str | Path | None,
    code: KernelCode | None,
) -> SearchCheckpoint:
    def identify() -> dict[str, str]:
        return identify_kernel(kernel.name, kernel, params) | {"word list": word_list.compute_digest()}

    def check(line: int) -> bytes | None:
        return dict(kernel.find_words(params, [word_list.read(line)])).get(0)

    spans = ((1, word_list.lines_before[-1] + 1),) if word_list.parts else ()
    job = SearchJob(
        draw_job_id(), kernel.name, b"", spans, StopRule.COUNT if hits_wanted else StopRule.ALL, hits_wanted
    )
    checkpoint = SearchCheckpoint(job, None if file is None else Path(file), identify, code)
    checkpoint.load(Oracle(check))
    checkpoint.save()
    return checkpoint


def _pack_kernel(kernel: WordKernel) -> Any:
    """Raise `ValueError` for a user's kernel that must stay in this process."""
    if kernel.name in OWN:
        return kernel
    from zlb.search.copies.kernel_snapshots import take_snapshot
    from zlb.search.kernel_order import refuse_order

    refuse_order(kernel, "search a word list")
    snapshot = take_snapshot(kernel)
    if snapshot.tie:
        raise ValueError(f"worker processes cannot search words with {kernel.name}, because {snapshot.tie}")
    return snapshot.copy or kernel


def _map_parts(
    grid: Executor,
    kernel: WordKernel,
    params: Mapping[str, object],
    word_list: WordList,
    indices: range,
    timeout: float | None,
    on_engine: bool,
) -> Results[Any]:
    """Each machine gets the whole list once, or each call gets its own part.

    An engine would get the whole list again with each batch, and a fast search would mostly wait for it.
    """
    if measure_free_address_space() < MAP_ADDRESS_BYTES:
        raise MemoryError("ulimit -v leaves no room to search this word list")
    parts = word_list.parts
    bounds = [parts[index].bounds for index in indices]
    search = partial(search_part, _pack_kernel(kernel), dict(params))
    columns: list[Iterable[object]]
    if on_engine or word_list.is_fast or not parts:
        columns = [(parts[index].text for index in indices), [(0, stop - start) for start, stop in bounds]]
    else:
        search = partial(search, parts[0].content)
        columns = [bounds]
    return cast("Results[Any]", grid.map(search, *columns, timeout=timeout))
