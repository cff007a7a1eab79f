"""The items of `call_messages.py` that local runs use too: how workers are set up, and how a batch can end."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count
from zlb.core.older.wordings import CONDA_WORDING

PEER_LEFT = "the loss of its peer"
FILES_CLEANED = f"{PEER_LEFT} (its copy of the inputs was removed, as by a cleaner of old files)"
PEER_PAUSED = f"{PEER_LEFT} (it is resting"
"""`Died.how` begins with these if the machine has left, or has paused. They are part of the protocol too."""
INSTALLING = "it is installing the requirements"
"""Why batches wait while a machine prepares their software."""
REPLACED = "zlb was upgraded or changed on disk after this process started: restart it"
REPLACED_IN_WORKER = b" under a running peer or program: restart that"
"""After an upgrade in place, `NotRun.why` ends with the first, and a worker prints the second before it exits."""
BlobIds = tuple[Count, ...]


class CallItem(Struct, array_like=True, frozen=True, gc=False):
    """Base of what a `CallFrame` carries. Each is an array that begins with its tag."""


CONDA_REQUIREMENT = CONDA_WORDING
"""Begins the first of the requirements if there is a `CondaOrigin`, and is followed by a digest of the builds.

So a checkpoint notices other builds.
"""


class CondaOrigin(Struct, array_like=True, frozen=True, gc=False):
    """A conda environment of the submitter."""

    prefix: bytes
    identity: bytes
    """As in `PackageOrigin`."""
    builds: bytes
    """A digest of the names, versions and builds of its packages."""
    is_active: bool = False
    has_python: bool = False
    """Whether the run's Python packages are in it, instead of in a virtual environment."""


STORED_IDENTITY = b"stored"
"""The `PackageOrigin.identity` of a detached job. Its environment may have changed, so every machine compares it."""


class PackageOrigin(Struct, array_like=True, frozen=True, gc=False):
    """The submitter's Python environment, from which the requirements of a run were read."""

    platform: str = ""
    """Set if they are all of its packages. A machine of the same platform then adds no dependencies."""
    python: Annotated[str, Meta(pattern=r"^([0-9]\.[0-9]{1,2})?\Z")] = ""
    """Its minor version, if the packages are for commands. Workers then keep their own interpreter."""
    prefix: bytes = b""
    """Its directory, for commands. A machine that has the same packages there uses it."""
    identity: bytes = b""
    """Set if the submitter supplies its packages. A machine that computes the same sees the very same directories."""
    conda: tuple[CondaOrigin, ...] = ()


class RunSetup(CallItem, frozen=True, tag=1):
    """How to prepare the workers for the batches that follow."""

    generation: Count = 0
    """Workers are replaced when it changes, for example after a module was reloaded."""
    settings: Count = 0
    """The blob with the working directory and other process state, which only workers read."""
    modules: BlobIds = ()
    """ZIP files."""
    initializer: BlobIds = ()
    max_tasks_per_child: Count = 0
    depth: Count = 0
    """How deeply the submitter itself is nested in calls."""
    requirements: Annotated[str, Meta(max_length=limits.REQUIREMENTS_BYTES_MAX)] = ""
    """Packages to install, one PEP 508 requirement per line. Only those of the first set-up count."""
    files: BlobIds = ()
    """Files that all calls find in their working directory: a manifest, then the contents."""
    fixes_hashes: bool = False
    """The programs that calls start get the workers' hash seed too, so that honest volunteers give equal answers."""
    package_origin: PackageOrigin | None = None
    revision: Count = 0
    """It grows when the program changes something that calls may use. See `worker/left_state.py`."""
    hash_seed: Annotated[str, Meta(pattern=r"^[0-9]{0,10}\Z")] = ""
    """The program's `PYTHONHASHSEED`. Without one, all workers still start with the same."""
    variables: Annotated[bytes, Meta(max_length=limits.VARIABLES_BYTES_MAX)] = b""
    """The environment with which workers start, on top of their machine's. See `encode_variables`.

    It may hold secrets. So only `PeerSession` fills it, for one of the owner's machines, and it is never stored.
    """

    @property
    def has_software(self) -> bool:
        """Whether a machine has to find or install something before it starts a worker."""
        return bool(self.requirements or self.package_origin)

    @property
    def has_own_python(self) -> bool:
        """Whether a conda environment brings the interpreter."""
        return self.package_origin is not None and any(one.has_python for one in self.package_origin.conda)

    @property
    def blobs(self) -> BlobIds:
        return *((self.settings,) if self.settings else ()), *self.modules, *self.initializer, *self.files


def encode_variables(variables: Mapping[str, str]) -> bytes:
    """Return `RunSetup.variables`: each `NAME=value`, and a zero byte. Raise `ValueError` if they are too large."""
    entries = [
        f"{name}={value}\0".encode(errors="surrogateescape") for name, value in sorted(variables.items())
    ]
    encoded = b"".join(entries)
    if len(encoded) > limits.VARIABLES_BYTES_MAX:
        largest = max(variables, key=lambda name: len(variables[name]))
        raise ValueError(
            f"your environment has more than {limits.VARIABLES_BYTES_MAX >> 10} KiB, "
            f"and cannot be sent to peers: unset large variables, such as {largest}"
        )
    return encoded


def decode_variables(encoded: bytes) -> dict[str, str]:
    entries = (entry.partition("=") for entry in encoded.decode(errors="surrogateescape").split("\0"))
    return {name: value for name, _, value in entries if name}


class DeclineReason(IntEnum):
    """Why a batch has to leave a peer."""

    UNLOADABLE = 1
    """Any other reason, such as an unshared working directory."""
    UNMET_NEED = 2
    """The peer lacks a path or program that the submitter has."""
    MISSED_INPUT = 3
    """The command has run without one of the submitter's files. Only the submitter can tell, so this is never sent."""


class Finished(CallItem, frozen=True, tag=8):
    """The worker has answered. `results` are a pickle, or the id of a blob."""

    results: bytes | Count
    busy_ns: Count
    interrupted: bool = False
    load_failed: bool = False
    """No call has started, because the function, its arguments or the initializer failed to load."""
    import_failed: bool = False
    """A call raised `ImportError`."""
    done: Count = 0
    failed: Count = 0
    last_error: str = ""
    """These three are for dashboards, which cannot read the pickle."""
    store_failed: bool = False
    """The results, or the files of its only call, did not fit the disk."""
    peak_bytes: Count = 0
    """The peak resident memory during the batch, if that has `measures_memory` and the system can tell."""
    decline_reason: Count = 0
    """With `load_failed`: a `DeclineReason`."""

    @property
    def is_declined(self) -> bool:
        """Whether the machine lacks something that this batch needs, but others of its function may not."""
        return self.load_failed and self.import_failed


class Died(CallItem, frozen=True, tag=9):
    """The batch may have started, and has no result."""

    how: str
    peak_bytes: Count = 0
    memory_bytes: Count = 0
    """The machine's memory; 0 if the process did not die by itself."""


class NotRun(CallItem, frozen=True, tag=10):
    """The batch cannot be started."""

    why: str


class Recalled(CallItem, frozen=True, tag=11):
    """The batch has not started, and will not start here."""


BatchOutcome = Finished | Died | NotRun | Recalled
