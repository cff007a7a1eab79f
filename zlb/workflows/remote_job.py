"""Runs one Snakemake job in a worker, in its private copy of the workflow's directory.

The worker imports this module from its own zlb, which may be another release. So the pickled names and the arguments
of `RuleRunner` are a format. Additions go into its attributes as plain data, which an older release ignores.
"""

import json
import operator
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.software.conda.activation import read_prefixes, write_activation
from zlb.store.versions import sign_foreign_copy
from zlb.workflows import checked_snakemake
from zlb.workflows.placeholders import place_names

STATE_DIRECTORY = ".snakemake"
DIRECTORY_STAMP = ".snakemake_timestamp"
"""The file whose time Snakemake takes for that of a `directory()`."""
PYTHON_WORDS = '"$@"'
"""Stands for the interpreter in a job's command line."""

RuleResult = int | list[str]
"""Snakemake's exit code, or else the outside inputs that this machine lacks, so that the job has not started."""


class RuleFiles(NamedTuple):
    """A job's files besides those of the project."""

    inputs: Sequence[os.PathLike[str]]
    """They are sent."""
    outside: dict[str, str]
    """Inputs outside the project, as the rule spells them, with their `sign_tree`."""
    withheld: dict[str, int]
    """The other jobs' data, with sizes."""
    parsed: dict[str, str]
    """Files outside the project that were opened while the Snakefile was parsed, with their `sign_tree`."""


class RuleEnvironments(NamedTuple):
    """A job's conda environments, by their directories on the submitter."""

    jobs: Sequence[str | None] = ()
    """For the job, or each job of a group."""
    workflow: Sequence[str] = ()
    """For the `conda:` directives outside rules, in the order of parsing."""

    def list_prefixes(self) -> set[str]:
        return {*filter(None, self.jobs), *self.workflow}


class RuleSources(NamedTuple):
    """The wrappers, modules and other sources from outside the project, by their addresses."""

    copies: dict[str, os.PathLike[str]]
    missing: list[str]
    """Those that the submitter has tried in vain."""
    git_paths: dict[str, tuple[str, str, str]]
    """The repository, path and revision in each `git+file:` address. Finding them takes the repository."""


class RuleCall(NamedTuple):
    """The argument of a job's call. It is unpickled as a `RuleRunner` with bound arguments."""

    line: str
    """The command."""
    start: str
    """Its working directory."""
    expected: list[dict[str, Any]]
    """For `checked_snakemake.py`: the job, or each job of a group."""
    configs: Sequence[os.PathLike[str]] = ()
    """The files of `--configfile`, which may come from outside the project."""
    files: RuleFiles = RuleFiles((), {}, {}, {})
    environments: RuleEnvironments = RuleEnvironments()
    sources: RuleSources = RuleSources({}, [], {})

    def __repr__(self) -> str:
        """Errors quote a call with its argument, which gives `align(sample=A)`."""
        _, wildcards = self.expected[0]["name"]
        return ", ".join(f"{name}={value}" for name, value in wildcards.items())

    def __reduce__(self) -> tuple[Any, ...]:
        runner = RuleRunner({"environments": self.environments._asdict(), "sources": self.sources._asdict()})
        return partial, (runner, self.line, self.start, self.files, self.expected, *self.configs)


class RuleFunction:
    """The function of a job's call, which calls its argument. `zlb top` shows it under the rule's name."""

    def __init__(self, rule: str) -> None:
        self.__qualname__ = rule

    def __call__(self, call: Any) -> RuleResult:
        raise TypeError("a job can run only in a worker")

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, (operator.call,)


class RuleRunner:
    """Runs a `RuleCall`. It returns the exit code instead of raising, so that the logs of a failed rule come back."""

    def __init__(self, software: dict[str, Any]) -> None:
        self.software = software

    def __call__(
        self,
        line: str,
        start: str,
        files: RuleFiles,
        expected: list[dict[str, Any]],
        *configs: os.PathLike[str],
    ) -> RuleResult:
        plan: dict[str, Any] = {"directory": os.getcwd(), "jobs": expected}
        if self.software:
            plan["software"] = _locate_software(self.software["environments"], self.software["sources"])
        if configs:
            line += f" --configfiles {shlex.join(map(os.path.abspath, configs))}"
        if lacking := _list_lacking(files.outside):
            return lacking
        _compare_parsed(files.parsed)
        state = Path(STATE_DIRECTORY).absolute()
        state.mkdir(exist_ok=True)
        description = state / "expected.json"
        with ExitStack() as stack:
            stack.callback(_empty, state)
            description.write_text(json.dumps(plan))
            stack.enter_context(place_names(files.withheld))
            for path in files.inputs:
                stack.enter_context(_backdate(Path(path), state))
            python = sys.executable, "-P", checked_snakemake.__file__, str(description)
            return subprocess.call(["bash", "-c", line, "snakemake", *python], cwd=start)


def _locate_software(environments: dict[str, Any], sources: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON data for `peer_hooks.py`, with this machine's paths."""
    prefixes = read_prefixes()
    job_prefixes = [prefix and prefixes[prefix] for prefix in environments["jobs"]]
    copies = {address: os.path.abspath(file) for address, file in sources["copies"].items()}
    return {
        "sources": sources | {"copies": copies},
        "job_prefixes": job_prefixes,
        "global_prefixes": [prefixes[prefix] for prefix in environments["workflow"]],
        "activations": {prefix: write_activation(prefix) for prefix in filter(None, job_prefixes)},
    }


def list_files(path: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path and status of a file, or of each file below a directory."""
    files = [path]
    if os.path.isdir(path):
        files = [os.path.join(folder, name) for folder, _, names in os.walk(path) for name in names]
    for file in files:
        try:
            yield file, fresh_stat(file)
        except FileNotFoundError, NotADirectoryError:  # not made yet, or temporary
            continue


def sign_tree(path: str) -> str:
    """Return a digest of the names and signatures of `list_files`, which the user's own copies share."""
    rows = sorted((file, *sign_foreign_copy(status)) for file, status in list_files(path))
    return sha256(ascii(rows).encode()).hexdigest()


def _list_lacking(signatures: dict[str, str]) -> list[str]:
    return [
        path
        for path, signature in signatures.items()
        if not os.path.exists(path) or sign_tree(path) != signature
    ]


def _compare_parsed(signatures: dict[str, str]) -> None:
    """A library may have opened them, so a difference is only a warning. A missing file fails by itself."""
    for path, signature in signatures.items():
        if os.path.isfile(path) and sign_tree(path) != signature:
            sys.stderr.write(f"zlb: the Snakefile reads {path}, which has another size or time on the peer\n")


@contextmanager
def _backdate(path: Path, state: Path) -> Iterator[None]:
    """If this machine's clock is behind, Snakemake would reject the outputs as older than this input."""
    if (path / DIRECTORY_STAMP).exists():
        path /= DIRECTORY_STAMP
    if path.stat().st_mtime <= time.time():
        yield
    elif path.is_dir():
        os.utime(path)
        yield
    else:  # the file itself may be shared with other jobs, and must not come back as changed
        original = path.rename(Path(tempfile.mkdtemp(dir=state), path.name))
        shutil.copy(original, path)
        earlier = int(time.time()) - 60
        os.utime(path, (earlier, earlier))
        yield
        if path.exists() and path.stat().st_mtime == earlier:
            original.replace(path)


def _empty(state: Path) -> None:
    """The user's Snakemake keeps its own records, so those of this one must not come back.

    On the submitter, an overlay lets the user's environments show through here.
    """
    kept = [Path(prefix) for prefix in read_prefixes().values()]
    for entry in set(state.iterdir()).difference(kept):
        if any(prefix.is_relative_to(entry) for prefix in kept):
            _empty(entry)
        elif entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()
