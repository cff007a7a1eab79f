"""The steps on a host that need zlb: `python -m zlb.hosts.remote.agent add|restore|meet|check|remove FOLDER`.

    FOLDER/state       the state directory of this host's peer, with its keys and the jobs that it keeps
    FOLDER/peer.json   the options of the peer
    FOLDER/peer.sh     starts it through the account's shell
    FOLDER/peer.log    its output, unless it is a service

If the host had joined by hand, `state` is a link to its usual state directory, so it stays the same member and keeper.
Later releases run `restore` and `remove` of this one, so the module keeps its name and arguments.
"""

import os
import shutil
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec
from msgspec import Struct

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import HOST_OPTIONS
from zlb.core.ids import Endpoint
from zlb.core.limits import ADDRESSES_KEPT_MAX
from zlb.drivers.curve import own_curve_key
from zlb.drivers.random_names import choose_machine_name
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.services import find_login_service
from zlb.hosts import dialogue
from zlb.hosts.dialogue import GridTerms, HostMessage, HostStarted, PeerAddresses, SetupNote, UnreleasedJob
from zlb.hosts.reach import CONNECT_S, find_answering, remember_peer
from zlb.hosts.remote.host_tracker import HostTracker
from zlb.hosts.remote.lasting_peer import LastingPeer, explain_shadowing, find_peer_processes
from zlb.hosts.remote.machine import read_ssh_address
from zlb.hosts.remote.owner_line import MARK
from zlb.jobs.folder import list_folders
from zlb.membership.addresses import list_own_endpoints
from zlb.membership.grid_files import GRID_FILE, GridRecord, change_record
from zlb.membership.grid_membership import GridMembership, find_grid, leave_grid, merge_revocation
from zlb.membership.open_ports import find_listening
from zlb.store import upkeep
from zlb.store.scratch import remove_abandoned_pins
from zlb.store.used_spaces import list_used_spaces
from zlb.wire.membership_messages import JoinReply

FORMAT = HOST_OPTIONS


class SavedPeer(Struct):
    """The content of `peer.json`."""

    options: tuple[str, ...] = ()


def send(message: HostMessage) -> None:
    sys.stdout.buffer.write(MARK.encode() + msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def ask[T](message: HostMessage, answer: type[T]) -> T:
    send(message)
    line = sys.stdin.buffer.readline()
    if not line.endswith(b"\n"):
        raise ZlbError("the connection was closed", ExitCode.FAILED)
    return msgspec.json.decode(line, type=answer)


class HostAgent:
    """This host's membership and peer in one grid."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._state_dir = folder / "state"
        self._peer = LastingPeer(folder, self._state_dir)
        self._tracker = HostTracker(folder, self._state_dir)

    def add(self) -> None:
        terms = ask(dialogue.AgentReady(sysconfig.get_python_version()), GridTerms)
        if terms.options:
            self._peer.check(terms.options)
        self._drop_if_revoked(terms)
        is_first = not self._state_dir.exists()
        try:
            if is_first:
                self._adopt_usual_state(terms)
            self._join(terms)
            started = self._run_peer(terms.options)
            if is_first:
                started.outcome = "added"
            started.has_tracker = self._tracker.is_installed
            send(started)
        except BaseException:
            if is_first:
                self._undo_first_add()
            raise
        self._remember_owner(terms)
        for line in sys.stdin.buffer:
            message = msgspec.json.decode(line, type=PeerAddresses | dialogue.TrackerOrder)
            if isinstance(message, dialogue.TrackerOrder):
                send(self._tracker.carry_out(message))
                continue
            self._remember_peers(message)

    def meet(self) -> None:
        """Learn of new hosts, and change nothing else."""
        self._remember_peers(ask(dialogue.AgentReady(sysconfig.get_python_version()), PeerAddresses))

    def restore(self) -> None:
        """Start the former peer again, if a failed `add` has stopped it."""
        if find_grid(self._state_dir) is not None and not find_peer_processes(self._state_dir):
            self._peer.start(self._read_options())
            send(SetupNote("its former peer runs again"))

    def check(self) -> None:
        """Say why the peer is silent, if it is so here too."""
        if why := self._peer.explain_silence():
            raise ZlbError(why, ExitCode.FAILED)

    def remove(self) -> None:
        grid = find_grid(self._state_dir)
        curve = b"" if grid is None else grid.curve.public
        ask(dialogue.UnreleasedJobs(curve, list_unreleased_jobs(self._state_dir)), bool)
        self._peer.stop()
        if self._state_dir.is_symlink():
            send(SetupNote(f"{self._state_dir.resolve()} was there before zlb grid add, and stays"))
        self._drop_membership()

    # -- the membership

    def _read_grid(self) -> GridMembership:
        grid = find_grid(self._state_dir)
        if grid is None:
            raise ZlbError("it has left the grid meanwhile", ExitCode.FAILED)
        return grid

    def _drop_membership(self) -> None:
        self._tracker.drop()
        erase_stored_files(self._state_dir)
        if self._state_dir.is_symlink():
            leave_grid(self._state_dir)
            self._state_dir.unlink()
        elif self._state_dir.exists():
            shutil.rmtree(self._state_dir)

    def _drop_if_revoked(self, terms: GridTerms) -> None:
        grid = find_grid(self._state_dir)
        if grid is None:
            return
        merge_revocation(grid.record, *terms.revocations)
        if grid.is_revoked:
            self._peer.stop()
            self._drop_membership()
            send(SetupNote("it had been revoked, so it joins with new keys and without its former jobs"))

    def unlink_foreign_state(self) -> None:
        """Let go of the usual state directory if the user has since taken that out of this grid."""
        if self._state_dir.is_symlink():
            grid = find_grid(self._state_dir)
            if grid is None or not self._folder.name.endswith(dialogue.name_grid(grid.record.grid)):
                self._state_dir.unlink()

    def _adopt_usual_state(self, terms: GridTerms) -> None:
        """Continue a membership that began with an invitation. In a shared home it may be another host's."""
        state_dir = default_state_dir().absolute()
        grid = find_grid(state_dir)
        is_member = grid is not None and grid.record.grid == terms.grid
        if grid is not None and is_member and terms.joined_by_hand.get(grid.curve.public) == read_host_name():
            self._state_dir.symlink_to(state_dir)
            text = "it had joined by hand: its keys and jobs stay, but not its former packages and unsaved options"
            send(SetupNote(text))
            return
        for process in find_peer_processes(state_dir):
            send(SetupNote(f"another peer of this account runs there, and goes on (process {process.pid})"))

    def _undo_first_add(self) -> None:
        if self._state_dir.is_symlink():
            is_stopped = not find_peer_processes(self._state_dir)
            self._state_dir.unlink()
            if is_stopped:
                send(SetupNote("no peer runs there now: repeat zlb grid add, or start the former one again"))
        elif self._state_dir.exists():
            self._peer.stop()
            shutil.rmtree(self._state_dir)

    def _join(self, terms: GridTerms) -> None:
        """Get a certificate, or have the present one renewed."""
        grid = find_grid(self._state_dir)
        if grid is None:
            record = GridRecord(terms.grid, choose_machine_name(), terms.is_open)
            grid = GridMembership(self._state_dir, record, own_curve_key(self._state_dir))
        request = grid.make_request(grid.record.certificate or dialogue.NO_INVITATION)
        reply = ask(dialogue.HostApplication(grid.curve.public, request), JoinReply)
        member = grid.read_certificate(reply.certificate)
        assert member is not None, "the owner has signed for this key"

        def change(found: GridRecord | None) -> GridRecord:
            record = found or grid.record
            record.name = member.name
            record.certificate = reply.certificate
            record.trust_owner = True
            merge_revocation(record, *terms.revocations)
            return record

        change_record(self._state_dir / GRID_FILE, GridRecord, change)

    def _remember_peers(self, addresses: PeerAddresses) -> None:
        with ThreadPoolExecutor(ADDRESSES_KEPT_MAX) as pool:
            list(pool.map(partial(remember_peer, self._read_grid()), addresses))

    def _remember_owner(self, terms: GridTerms) -> None:
        """A host that reaches the owner's peer renews its certificate there."""
        grid = self._read_grid()
        endpoint = find_answering(grid, terms.owner_endpoints)
        if endpoint is not None and endpoint not in grid.record.peers:
            grid.change(lambda record: setattr(record, "peers", (endpoint,)), must_save=True)

    # -- the peer

    def _read_options(self) -> tuple[str, ...]:
        path = self._folder / "peer.json"
        try:
            text = path.read_bytes()
            FORMAT.check_json(text, path)
            return msgspec.json.decode(text, type=SavedPeer).options
        except FileNotFoundError:
            return ()
        except msgspec.MsgspecError as error:
            raise ZlbError(f"{path} is damaged ({error}): delete it", ExitCode.FAILED) from None

    def _run_peer(self, options: tuple[str, ...] | None) -> HostStarted:
        """Leave a healthy peer alone unless something has changed, because a restart repeats its running items."""
        saved = self._read_options()
        if options is None:
            options = saved
        is_current = (self._folder / "current").resolve() == Path(sys.prefix).resolve()
        changes = self._peer.list_environment_changes()
        is_unchanged = is_current and options == saved and self._peer.is_healthy()
        if is_unchanged and changes:
            send(SetupNote(f"its environment has changed: {', '.join(changes)}"))
            is_unchanged = False
        if not is_unchanged:
            self._replace_peer(options)
        restart, note = self._peer.find_restart()
        for text in filter(None, (note, explain_shadowing())):
            send(SetupNote(text))
        outcome: Literal["unchanged", "updated"] = "unchanged" if is_unchanged else "updated"
        return HostStarted(
            outcome, restart, self._list_endpoints(), self._folder.name, self._read_grid().record.local
        )

    def _replace_peer(self, options: tuple[str, ...]) -> None:
        send(dialogue.SetupStep("starting its peer"))
        self._peer.stop()
        self._give_up_taken_port()
        try:
            self._peer.start(options)
            self._remove_usual_service()
            replace_file(self._folder / "peer.json", FORMAT.encode_json(SavedPeer(options)))
            link = self._folder / "current.new"
            link.unlink(missing_ok=True)
            link.symlink_to(sys.prefix)
            link.replace(self._folder / "current")
        except BaseException:
            self._peer.stop()
            raise

    def _give_up_taken_port(self) -> None:
        """Let the stopped peer choose a port again if another program has its former one. `add` tells all hosts."""
        grid = self._read_grid()
        if grid.record.local and find_listening([Endpoint(grid.record.local)], CONNECT_S):
            send(SetupNote(f"another program has taken its port {endpoints.parse(grid.record.local).port}"))

            def forget(record: GridRecord) -> None:
                record.listen = record.local = ""

            grid.change(forget, must_save=True)

    def _remove_usual_service(self) -> None:
        """At the next login, the service of a host that had joined by hand would start a second peer."""
        usual = find_login_service()
        if not (self._state_dir.is_symlink() and usual.path.exists()):
            return
        if os.readlink(self._state_dir) in usual.path.read_text(usual.encoding):
            usual.remove()

    def _list_endpoints(self) -> tuple[str, ...]:
        """Return where others may reach the peer. The address that SSH has reached comes first."""
        grid = self._read_grid()
        if not grid.record.listen:
            return ()
        found = list_own_endpoints(grid.record)
        address = read_ssh_address()
        if address and "%" not in address:  # a link-local address is of no use to others
            found.insert(0, endpoints.with_host(grid.record.listen, address))
        remote = [one for one in dict.fromkeys(found) if not endpoints.is_local(one)]
        return tuple(endpoints.with_key(one, grid.curve.public) for one in remote)


def erase_stored_files(state_dir: Path) -> None:
    """Delete the inputs and outputs that the stopped peer has kept, and the pins that it left if it was killed."""
    spaces = list_used_spaces(state_dir)
    upkeep.erase(spaces)
    for store in set(map(os.path.dirname, spaces)):
        remove_abandoned_pins(store)


def list_unreleased_jobs(state_dir: Path) -> list[UnreleasedJob]:
    jobs = []
    for folder in list_folders(state_dir):
        with suppress(FileNotFoundError):  # it is being stored or deleted
            record = folder.read_record()
            if record.is_detached and not record.keeper and not folder.read_control().is_released:
                summary = folder.read_summary()
                jobs.append(UnreleasedJob(folder.job, summary.is_open, summary.retries))
    return jobs


def main() -> None:
    action, folder = sys.argv[1:]
    agent = HostAgent(Path(folder))
    try:
        agent.unlink_foreign_state()
        actions = agent.add, agent.restore, agent.meet, agent.check, agent.remove
        {method.__name__: method for method in actions}[action]()
    except (ZlbError, OSError) as error:
        send(dialogue.HostFailure(str(error)))
        sys.exit(ExitCode.FAILED)


if __name__ == "__main__":
    main()
