"""What a machine remembers between processes, in plain files: peer names, rates, known peers, compiled kernels.

All of this is a cache. If the directory cannot be used, one warning says so and the process continues without it.
A directory in a newer format is refused.
"""

import atexit
import hashlib
import json
import logging
import re
import secrets
import shutil
import tempfile
import threading
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple, Self

from zlb.core.formats import NewerFormat
from zlb.core.ids import Endpoint, NodeId, next_incarnation
from zlb.core.limits import SECOND, STATE_LAST_NS
from zlb.core.work import Contacts, Rate, Record, Standing
from zlb.drivers.directory_versions import STATE_FORMAT, check_directory, mark_directory
from zlb.drivers.system.directories import make_substitute
from zlb.drivers.system.durable_files import replace_file, sync_file
from zlb.drivers.system.locks import claim_file, lock_folder, rewrite_claimed
from zlb.drivers.system.private_files import belongs_to_another

log = logging.getLogger(__name__)

IDENTITIES_MAX = 1024
STANDINGS_MAX = 10_000
"""Peers whose standing is kept, some 100 bytes each: as many as one job can have."""
IDENTITY = re.compile(r"([A-Za-z][\w.-]{0,63})(?: (\d{1,19}))?\n", re.ASCII)
"""Content of an identity file: the node id and the incarnation of its last start."""


class Identity(NamedTuple):
    """The name of a peer, and a number that grows with each start, which tells its latest process from older ones."""

    node: NodeId
    incarnation: int


def new_identity() -> Identity:
    """Draw a name. The incarnation is the time in ns."""
    return Identity(NodeId(f"p-{secrets.token_hex(3)}"), time.time_ns())


def is_peer_id(node: str) -> bool:
    """Return whether `new_identity` drew that id, which in a grid follows the machine's name and key."""
    return node.rpartition(".")[2].startswith("p-")


def has_running_peer(state_dir: Path) -> bool:
    """Return whether a process holds one of the identities. Raise `OSError` if their files cannot be opened."""
    for path in state_dir.glob("identity-*"):
        claimed = claim_file(path)
        if claimed is None:
            return True
        claimed.close()
    return False


class State:
    """The state directory at `path`, which is created at the first write. Methods never raise `OSError`.

    Contacts are kept for each set of `trackers` that was named, so that two grids on one machine do not mix. Rates are
    kept as those of the whole machine, though only a `share` of the time of its slots may be lent.
    """

    def __init__(self, path: Path, trackers: Iterable[Endpoint] = (), share: float = 1.0) -> None:
        check_directory(path, STATE_FORMAT)
        self.path = path
        self.share = share
        self._trackers = frozenset(trackers)
        grid = hashlib.blake2b(" ".join(sorted(self._trackers)).encode(), digest_size=6).hexdigest()
        self._contacts = f"contacts-{grid}"
        self._claimed: IO[str] | None = None
        """The file of our identity. The lock lives as long as it is open."""
        self._guard = threading.Lock()
        """Guards the two below."""
        self._unsaved: dict[object, Record] = {}
        self._saver: threading.Thread | None = None
        self._has_warned = self._has_reported_trust = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        """Release the identity, and wait for `save`, for `STATE_LAST_NS` at most."""
        if self._claimed is not None:
            self._claimed.close()
        if (saver := self._saver) is not None:
            saver.join(STATE_LAST_NS / SECOND)
            if saver.is_alive():
                self._warn("another process has locked it, or its disk is very slow")

    def claim_identity(self) -> Identity:
        """Return a remembered identity that no running process uses, with its next incarnation; else a new one.

        Incarnations grow even if the clock was set back. The identity is ours until the state is left.
        """
        try:
            self._make()
            for number in range(IDENTITIES_MAX):
                if claimed := claim_file(self.path / f"identity-{number}"):
                    self._claimed = claimed
                    return self._start_identity()
            self._warn(f"{IDENTITIES_MAX} peers use it already")
        except OSError as error:
            self._warn(error)
        return new_identity()

    def replace_identity(self) -> Identity:
        """Return a new identity and remember it in place of ours, as a running peer elsewhere has the same name."""
        identity = new_identity()
        if self._claimed is not None:
            try:
                self._remember(identity)
            except OSError as error:
                self._warn(error)
        return identity

    def kernel_dir(self) -> Path:
        """Return a directory for compiled kernels: here, or a temporary one that is removed at exit."""
        directory = self.path / "kernels"
        try:
            self._make()
            if belongs_to_another(directory):  # whose machine code we would load
                return make_substitute(directory)
            with tempfile.TemporaryFile(dir=directory) as probe:
                probe.write(b"room?")
        except OSError as error:
            self._warn(error)
            with suppress(OSError):  # then kernels stay in memory
                directory = Path(tempfile.mkdtemp(prefix="zlb-kernels-"))
                atexit.register(shutil.rmtree, directory, ignore_errors=True)
        return directory

    def rates(self) -> dict[str, float]:
        """Return measured rates by kernel, in integers a second and slot; empty if there are none."""
        try:
            found = json.loads((self.path / "rates.json").read_text())
            return {str(kernel): float(rate) * self.share for kernel, rate in found.items()}
        except OSError, ValueError, AttributeError, TypeError:
            # a cache: measured again, then written again
            return {}

    def contacts(self) -> Contacts:
        """Return the endpoints that a tracker last named; none if there are none."""
        return _read_contacts(self.path / f"{self._contacts}.json")

    def find_peers(self) -> tuple[Endpoint, ...]:
        """Return where peers of these trackers listened, as any process on this machine was told.

        Another process may have named other trackers of the same cluster.
        """
        found = dict.fromkeys(self.contacts().coordinators + self.contacts().peers)
        for path in sorted(self.path.glob("contacts-*.json")):
            contacts = _read_contacts(path)
            if self._trackers.intersection(contacts.trackers):
                found |= dict.fromkeys(contacts.coordinators + contacts.peers)
        return tuple(found)

    def find_trackers(self) -> tuple[Endpoint, ...]:
        """Return the trackers that a process on this machine has last saved, whichever it had named."""
        with suppress(OSError):
            paths = sorted(self.path.glob("contacts-*.json"), key=lambda path: path.stat().st_mtime_ns)
            for path in reversed(paths):
                if trackers := _read_contacts(path).trackers:
                    return trackers
        return ()

    def standings(self) -> list[Standing]:
        """Return what earlier jobs have shown about peers, the latest last."""
        try:
            found = json.loads((self.path / "trust.json").read_bytes())  # editors may add a BOM
            return [
                Standing(NodeId(str(node)), float(a), float(b), float(c), float(d), int(row), int(batch))
                for node, (a, b, c, d, row, batch) in found.items()
            ]
        except OSError:
            return []
        except (ValueError, AttributeError, TypeError) as error:
            if not self._has_reported_trust:
                self._has_reported_trust = True
                log.warning(
                    "%s is damaged, so earlier bans are forgotten: %s", self.path / "trust.json", error
                )
            return []

    def save(self, records: Sequence[Record]) -> None:
        """Save records in the background, since a lock or a slow disk may block."""
        with self._guard:
            self._unsaved |= {_key(record): record for record in records}
            if self._saver is None:
                self._saver = threading.Thread(target=self._save_all, name="state", daemon=True)
                self._saver.start()

    def _save_all(self) -> None:
        while True:
            with self._guard:
                records, self._unsaved = list(self._unsaved.values()), {}
                if not records:
                    self._saver = None
                    return
            try:
                self._save(records)
            except NewerFormat as error:  # converted while this process was running
                self._warn(str(error))
            except OSError as error:
                self._warn(error)

    def _save(self, records: list[Record]) -> None:
        """Merge records into the files on disk."""
        rates = {record.kernel: record.per_s for record in records if isinstance(record, Rate)}
        contacts = [record for record in records if isinstance(record, Contacts)]
        standings = {record.node: record[1:] for record in records if isinstance(record, Standing)}
        self._make()
        with lock_folder(self.path):  # so that no other process replaces what we have read
            if rates:
                known = self.rates() | rates
                self._write("rates", {kernel: rate / self.share for kernel, rate in known.items()})
            if contacts:
                self._write(self._contacts, contacts[-1]._asdict())
            if standings:
                others = {one.node: one[1:] for one in self.standings() if one.node not in standings}
                latest = list((others | standings).items())[-STANDINGS_MAX:]
                self._write("trust", dict(latest))

    def _make(self) -> None:
        check_directory(self.path, STATE_FORMAT)
        (self.path / "kernels").mkdir(parents=True, exist_ok=True)
        mark_directory(self.path, STATE_FORMAT)

    def _warn(self, why: OSError | str) -> None:
        """Log, once, that this directory cannot be used."""
        if not self._has_warned:
            self._has_warned = True
            reason = why if isinstance(why, str) else why.strerror
            then = "nothing will be remembered; choose another with --state-dir or ZLB_STATE_DIR"
            log.warning("state directory %s cannot be used (%s): %s", self.path, reason, then)

    def _start_identity(self) -> Identity:
        """Return the identity in the claimed file with its next incarnation, which is saved."""
        assert self._claimed is not None
        identity = new_identity()
        if found := IDENTITY.match(self._claimed.read(100)):
            identity = Identity(NodeId(found[1]), next_incarnation(identity.incarnation, int(found[2] or 0)))
        self._remember(identity)
        return identity

    def _remember(self, identity: Identity) -> None:
        assert self._claimed is not None
        rewrite_claimed(self._claimed, f"{identity.node} {identity.incarnation}\n")
        sync_file(self._claimed.fileno())

    def _write(self, name: str, value: object) -> None:
        replace_file(self.path / f"{name}.json", json.dumps(value).encode())


def _read_contacts(path: Path) -> Contacts:
    try:
        found = json.loads(path.read_text())
        if "coordinators" not in found:  # the first release kept only coordinators, as "peers"
            found["coordinators"], found["peers"] = found["peers"], []
        return Contacts(*(tuple(Endpoint(str(one)) for one in found[key]) for key in Contacts._fields))
    except OSError, ValueError, KeyError, TypeError:  # a cache: the next roster mends it
        return Contacts((), ())


def _key(record: Record) -> object:
    """Return what a record is about. Later records about the same replace it."""
    return type(record), record[0] if isinstance(record, Rate | Standing) else None
