"""`SearchRequest`: what to search, where and how. Every front end fills one and passes it to `open_search`."""

import logging
import math
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from zlb.core.config import Method, SearchOptions
from zlb.core.held_searches import is_held
from zlb.core.ids import Span, find_machine
from zlb.core.limits import COPIES_MAX
from zlb.core.work import Oracle, SearchJob, StopRule, is_named_task
from zlb.drivers.random_names import draw_job_id
from zlb.kernels import OWN, Kernel, load_kernel
from zlb.kernels.hashes.bitcoin import NONCE_AT, NONCES, Versions, read_versions
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.puzzle import RANKED
from zlb.kernels.hashes.puzzles.encoding import describe_foreign_syntax, read_encoding
from zlb.kernels.hashes.puzzles.masks import MASK_MARK
from zlb.membership.grid_target import GridTarget
from zlb.search.candidate_params import recall_candidates
from zlb.search.puzzle_params import rank_params
from zlb.search.result_checker import make_oracle

if TYPE_CHECKING:
    from zlb.kernels.candidates import Candidates
    from zlb.kernels.copies.snapshot import KernelSnapshot
    from zlb.search.copies.kernel_code import KernelCode
    from zlb.search.kernel_runs import Accuse, KernelRuns

DEFAULT_KERNEL, DEFAULT_ENCODING, DEFAULT_MATCH = "sha256", "dec", "trailing"


class SearchRequest(NamedTuple):
    """Build one with `create`, and set the optional fields with `_replace` and `with_options`."""

    target: GridTarget
    job: SearchJob
    kernel: Kernel | None
    """None only for a job that was submitted elsewhere and whose kernel is not installed here."""
    params: dict[str, object]
    ranges: tuple[Span, ...]
    """The ranges as the user gave them. With rolled versions they are nonces, unlike the job's spans."""
    options: SearchOptions = SearchOptions()
    name: str | None = None
    timeout_ns: int | None = None
    """How long this process runs or follows the job. `options.within_ns` is enforced by trackers instead."""
    certificate: Path | None = None
    checkpoint: Path | None = None
    header: Versions | None = None
    """Set if the integers stand for the nonces and versions of a block header."""
    words: Mapping[int, str] | None = None
    """Set if the integers are line numbers of a word list: the words that were found so far."""
    code: KernelCode | None = None
    """For `SearchCheckpoint`."""
    snapshot: KernelSnapshot | None = None
    """Set if a program goes on during the search with its own kernel. `kernel` is then the snapshot's."""
    open_calls: Callable[[SearchRequest], KernelRuns] | None = None
    """For a user's kernel: returns what runs its slices as calls, on the machines that the search was meant for."""
    sends_kernel: bool = False
    """Whether all slices are such calls. See `kernel_route.py`."""
    lend_url: str = ""
    """The link with which browsers join it, if they may."""
    add_tabs: Callable[[KernelRuns, Accuse], KernelRuns] | None = None
    """If this process coordinates those browsers: returns an executor with their slots as well."""

    @classmethod
    def create(
        cls,
        target: GridTarget,
        kernel: str | Kernel,
        params: Mapping[str, object],
        spans: tuple[Span, ...],
        rule: StopRule = StopRule.FIRST,
        hits_wanted: int = 1,
    ) -> SearchRequest:
        """Describe a new job over sorted, disjoint `spans`. Raise `ValueError` if the kernel rejects it.

        Results are checked by samples if the kernel has any, and else a volunteer's by a second machine.
        """
        from zlb.wire import values

        if isinstance(kernel, str):
            kernel_name, kernel = kernel, load_kernel(kernel)
        else:
            kernel_name = kernel.name
        if rule.is_ranked:
            params = rank_params(kernel, params)
        elif isinstance(kernel, HashKernel) and RANKED in params:
            raise ValueError(f"unknown parameter {RANKED}: to rank hits, search for the best or for records")
        kernel.validate(params, list(spans))
        hits_wanted = 0 if rule.covers_range else hits_wanted
        job = SearchJob(draw_job_id(), kernel_name, values.pack(params), spans, rule, hits_wanted)
        request = cls(target, job, kernel, dict(params), spans)
        if hint := describe_foreign_syntax(encoding := request.encoding or ""):
            if not encoding.startswith(MASK_MARK):  # hashcat takes such a mask as it is, too
                raise ValueError(f"{hint}. If you mean these very characters, list them in another order")
            logging.getLogger(__name__).warning(
                "warning: each character of %s is searched as it is; %s", request.encoding, hint
            )
        return request if request.can_verify(Method.SHARES) else request.without_samples()

    @classmethod
    def recall(cls, target: GridTarget, job: SearchJob) -> SearchRequest:
        """Describe a job from a tracker or a certificate, as far as the kernels installed here allow."""
        from zlb.wire import values

        try:
            params = values.unpack(job.params)
            if is_held(job.kernel):
                return cls(target, job, None, params, job.spans)
            kernel = load_kernel(job.kernel)
            kernel.validate(params, job.spans)
            _estimate_tests(kernel, params)
        except Exception:  # noqa: BLE001 - a kernel is third-party code, and hits can be shown without it
            return cls(target, job, None, {}, job.spans)
        header = _find_header(job.kernel, params)
        ranges = job.spans
        if header is not None and "versions" in params:
            ranges = _find_nonces(header, job.spans)
        return cls(target, job, kernel, params, ranges, header=header)

    def with_options(self, **changes: Any) -> SearchRequest:
        return self._replace(options=replace(self.options, **changes))

    def bans(self, node: str) -> bool:
        return node in self.options.banned or find_machine(node) in self.options.banned

    def can_verify(self, method: Method) -> bool:
        return method in (Method.NONE, Method.QUORUM) or hasattr(self.kernel, "sampler")

    def without_samples(self) -> SearchRequest:
        """Return the request with the default checks of a kernel that has no samples."""
        return self.with_options(verify=Method.NONE, confirms_volunteers=self.has_users_kernel)

    def drop_needless_samples(self) -> SearchRequest:
        """Return the request without samples if they only cost time. Skip this with `--verify`.

        Samples check the work of peers, and a certificate records them. In a search for one digest they rule out
        `early_reject`; in other searches they are nearly free. A device's own process checks each of its launches.
        """
        is_alone = not self.target.endpoints and self.target.engine is None
        seeks_whole_digests = self.hashes and self.tests_per_hit is None
        if is_alone and seeks_whole_digests and self.certificate is None:
            return self.with_options(verify=Method.NONE)
        return self

    def make_oracle(self) -> Oracle:
        assert self.kernel is not None, "a submitter has the kernel of its job"
        return make_oracle(self.kernel, self.params)

    @property
    def original_kernel(self) -> Kernel | None:
        return self.snapshot.original if self.snapshot else self.kernel

    @property
    def title(self) -> str:
        return f"{self.name} ({self.job.id})" if self.name else self.job.id

    @property
    def size(self) -> int:
        return self.job.size

    @property
    def names_workers(self) -> bool:
        """Whether events say which peers work on the job. Only a coordinator in this process knows."""
        return self.words is None and not self.target.trackers

    @property
    def tests_per_hit(self) -> float | None:
        """The mean number of integers per hit. None for whole digests, ranked hits, or a kernel without estimate."""
        return (
            None
            if self.kernel is None or self.job.rule.is_ranked
            else _estimate_tests(self.kernel, self.params)
        )

    @property
    def expected_hits(self) -> float | None:
        """The mean number of hits in all spans, if it is a matter of chance."""
        return None if self.tests_per_hit is None else self.size / self.tests_per_hit

    @property
    def rolled(self) -> int | None:
        """How many versions of a header are tried; None if only its own is."""
        return self.header.count if self.header is not None and "versions" in self.params else None

    @property
    def hashes(self) -> bool:
        """Whether the kernel is a built-in hash. The parameters of other kernels are opaque."""
        return isinstance(self.kernel, HashKernel)

    @property
    def has_users_kernel(self) -> bool:
        """Whether the kernel is neither built in nor a named task, so that machines may have different versions."""
        return self.job.kernel not in OWN and not is_named_task(self.job.kernel)

    @property
    def encoding(self) -> str | None:
        """How integers are written; None if there is no message to write them into."""
        return str(self.params.get("encoding", DEFAULT_ENCODING)) if self.hashes else None

    @property
    def candidates(self) -> Candidates | None:
        """The words or tuples that the integers stand for, in a search with a user's function."""
        return recall_candidates(self.job.kernel, self.job.params)

    def list_written(self, numbers: Iterable[int]) -> list[str] | None:
        """Return the characters that were hashed for each, if they are padded, of another alphabet, or lines."""
        if self.words is not None:
            return list(map(self.words.__getitem__, numbers))
        if candidates := self.candidates:
            return list(map(candidates.spell, numbers))
        if not self.hashes:
            return None
        encoding = read_encoding(self.encoding)
        if not encoding.is_padded_text:
            return None
        return [encoding.spell(n) or "" for n in numbers]

    @property
    def match(self) -> str | None:
        """Where a hit has its zero bits; None for other goals and kernels."""
        if not self.hashes or self.params.keys() & {"digest", "digests", "at_least"}:
            return None
        return str(self.params.get("match", DEFAULT_MATCH))


SPOT_SHARE_DEFAULT = 0.05


def parse_verification(text: str) -> tuple[Method, int]:
    """Return the method and the number of copies that `none`, `shares`, `spot` or `quorum:N` stands for."""
    method, colon, copies = text.partition(":")
    needs_copies = method == Method.QUORUM
    if method not in list(Method) or bool(colon) != needs_copies:
        raise ValueError(f"expected none, shares, spot or quorum:N (such as quorum:2), not {text!r}")
    if colon and not (re.fullmatch(r"[0-9]{1,9}", copies) and 2 <= int(copies) <= COPIES_MAX):
        raise ValueError(f"a quorum must have 2 to {COPIES_MAX} members, not {copies!r}")
    return Method(method), int(copies or 1)


def parse_call_verification(text: str) -> tuple[int, float]:
    """Return the copies and the sampled share that `none`, `quorum:N` or `spot:SHARE` stands for, for functions."""
    method, colon, number = str(text).partition(":")
    if method == Method.SPOT:
        if colon and not (re.fullmatch(r"[0-9]*\.?[0-9]+", number) and 0 < float(number) <= 1):
            raise ValueError(f"the share of a spot check must be above 0 and at most 1, not {number!r}")
        return 1, float(number or SPOT_SHARE_DEFAULT)
    if text != Method.NONE and not (colon and method == Method.QUORUM):
        raise ValueError(f"verify must be none, quorum:N or spot:SHARE, such as quorum:2, not {text!r}")
    return parse_verification(text)[1], 0


def _estimate_tests(kernel: Kernel, params: dict[str, object]) -> float | None:
    if isinstance(kernel, HashKernel):
        is_whole = isinstance(params.get("digest"), bytes) or "digests" in params
        return None if is_whole else kernel.tests_per_hit(params)
    tests = float(kernel.tests_per_hit(params))
    return max(tests, 1.0) if 0 < tests < math.inf else None


def _find_header(kernel: str, params: Mapping[str, object]) -> Versions | None:
    """Return the versions of the block header whose nonce is searched; None for any other puzzle."""
    if kernel != "sha256d" or params.get("encoding") != "u32le":
        return None
    if "suffix" in params or "then" in params:
        return None
    prefix = params.get("prefix")
    if not isinstance(prefix, bytes) or len(prefix) != NONCE_AT:
        return None
    return read_versions(prefix, params.get("versions", 1))


def _find_nonces(versions: Versions, spans: tuple[Span, ...]) -> tuple[Span, ...]:
    """The nonces that were asked for: those of the first versions, as all others have the same."""
    shared = versions.shared
    first = ((start, min(stop, NONCES * shared)) for start, stop in spans if start < NONCES * shared)
    return tuple((start // shared, -(-stop // shared)) for start, stop in first)
