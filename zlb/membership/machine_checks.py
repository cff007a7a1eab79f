"""Looks for what keeps this machine out of its grid, and says what to do about it: `zlb doctor`."""

import platform
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import zmq

from zlb.core import endpoints, humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint, find_machine
from zlb.drivers.curve import FILE as CURVE_FILE
from zlb.drivers.dns import list_own_addresses, resolve_now
from zlb.drivers.extras import install_command
from zlb.drivers.system.clocks import is_clock_synchronized
from zlb.drivers.system.private_files import find_exposure
from zlb.drivers.system.sandbox import SandboxUnavailable
from zlb.drivers.system.sandbox.bubblewrap import Sandbox
from zlb.drivers.system.shell import set_variable
from zlb.drivers.system.sockets import list_visitors
from zlb.membership.added_hosts import read_current_hosts
from zlb.membership.addresses import list_all_endpoints, list_owner_endpoints, locate_peers
from zlb.membership.grid_files import GRID_FILE, GRID_KEY_FILE, MEMBERS_FILE
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.host_routes import NO_ANSWER, find_routes
from zlb.membership.keyed_call import call_peers
from zlb.membership.missing_nodes import NONE_MISSING, MissingNodes
from zlb.membership.open_ports import find_listening
from zlb.membership.peer_settings import (
    FUNCTIONS_FROM,
    describe_functions,
    find_useless_options,
    read_settings,
)
from zlb.membership.peer_status import survey
from zlb.membership.renewal import renew
from zlb.membership.signing_key import FILE as SIGNING_FILE
from zlb.membership.version_differences import list_differences
from zlb.membership.watch_grid import watch_grid
from zlb.nodes.observer import PeerWatched
from zlb.protocols.membership.admission import GridRole, fingerprint_of
from zlb.protocols.membership.certificate_authority import MEMBERSHIP_S, RENEWAL_S, WARNING_S
from zlb.protocols.membership.link_quota import advise_on_full
from zlb.version import __version__
from zlb.wire.codec import KEYED_VERSION, VERSION
from zlb.wire.membership_messages import Credential, ReachReply, ReachRequest

REACH_S = 6.0
"""How long others may take to say whether they reach this machine."""
PROBE_S = 2.0
"""How long a connection may take."""


class Finding(NamedTuple):
    """What was checked, what was found, and what to do (`remedy`, empty if all is well)."""

    topic: str
    text: str
    remedy: str = ""
    is_problem: bool = False


def check_machine(
    state_dir: Path, ask_trackers: Callable[[Path], MissingNodes] = lambda state_dir: NONE_MISSING
) -> Iterator[Finding]:
    """Look at one thing after the other. Takes some seconds if peers or trackers do not answer."""
    yield _check_versions()
    yield _check_files(state_dir)
    yield _check_clock()
    try:
        grid = find_grid(state_dir)
    except ZlbError as error:
        yield Finding("grid", str(error), "restore the file, or join the grid again", True)
        return
    yield _check_sandbox(state_dir, grid)
    if grid is None:
        text = "none: all commands use this machine only"
        yield Finding("grid", text, "create one with zlb grid create, or join one with zlb-peer --join")
        yield from _report_missing(ask_trackers(state_dir))
        return
    yield _check_membership(grid)
    key = endpoints.with_key(f"tcp://{next(iter(list_own_addresses()), 'HOST')}", grid.curve.public)
    yield Finding("key", f"other members can name this machine as {key.removeprefix('tcp://')}")
    yield Finding(
        "code", f"its peers run {describe_functions(read_settings(grid))}, unless started with other options"
    )
    yield from _check_options(grid)
    yield from _check_peers(grid, ask_trackers(state_dir))
    if endpoints.needs_key(Endpoint(grid.record.listen or grid.record.local or "tcp://127.0.0.1:1")):
        yield _check_reach(grid)


def _check_versions() -> Finding:
    versions = (
        f"zlb {__version__}, protocol {VERSION} and {KEYED_VERSION}, Python {platform.python_version()}"
    )
    text = f"{versions}, libzmq {zmq.zmq_version()}"
    if zmq.has("curve"):
        return Finding("versions", text)
    return Finding(
        "versions", f"{text} without encryption", install_command("--force-reinstall", "pyzmq"), True
    )


def _check_files(state_dir: Path) -> Finding:
    """See whether this user can keep files there, and whether others can read the keys."""
    names = CURVE_FILE, SIGNING_FILE, GRID_KEY_FILE, GRID_FILE, MEMBERS_FILE
    try:
        if state_dir.exists():
            with tempfile.TemporaryFile(dir=state_dir) as probe:
                probe.write(b"room?")
        paths = [path for name in names if (path := state_dir / name).exists()]
        wrong = {path: exposure.fix for path in paths if (exposure := find_exposure(path))}
    except OSError as error:
        text = f"state directory {state_dir} cannot be used: {error.strerror}"
        return Finding(
            "keys", text, f"fix that, or choose another: {set_variable('ZLB_STATE_DIR', 'DIRECTORY')}", True
        )
    if not wrong:
        where = str(state_dir).replace(str(Path.home()), "~", 1)
        what = (
            f"{humanize.count(len(paths), 'file')} in {where}, readable only by you" if paths else "none yet"
        )
        return Finding("keys", what)
    which = " ".join(str(path) for path in wrong)
    return Finding(
        "keys",
        f"others may read {which}",
        f"{'; '.join(wrong.values())}; replace any key that may have been read",
        True,
    )


def _check_clock() -> Finding:
    """Memberships and invitations expire: clocks must not differ by hours."""
    now = time.strftime("%Y-%m-%d %H:%M %Z")
    if (is_kept := is_clock_synchronized()) is None:
        return Finding("clock", now)
    if is_kept:
        return Finding("clock", f"{now}, synchronized")
    return Finding("clock", f"{now}, not synchronized", "if that is wrong, set it, or turn on NTP")


def _check_membership(grid: GridMembership) -> Finding:
    record = grid.record
    now_s = time.time()
    again = "run zlb grid invite on the owner's machine, and zlb grid join with the result here"
    if record.certificate is None:
        return Finding("grid", f"{record.name}, a guest of an open grid: it computes, and submits no jobs")
    member = grid.read_membership()
    if member is None:
        return Finding("grid", "its certificate is not for the key of this machine", again, True)
    if grid.make_keys().rules.is_revoked(member.curve):
        keys = f"{CURVE_FILE} and {SIGNING_FILE} in {grid.state_dir}"
        new_key = f"zlb grid leave, delete {keys}, then join with a new invitation"
        return Finding("grid", f"{record.name} was removed by the owner", new_key, True)
    left_s = member.expires_s - now_s
    if left_s <= 0:
        return Finding("grid", f"the membership of {record.name} has expired", again, True)
    if member.role == GridRole.OWNER:
        return Finding("grid", f"{record.name}, its owner")
    if left_s > MEMBERSHIP_S + 3600:
        text = f"the clock is {humanize.seconds(left_s - MEMBERSHIP_S)} behind: its membership begins later"
        return Finding("grid", text, "set the clock", True)
    failure = renew(grid) if left_s < RENEWAL_S else ""
    left_s = (grid.read_membership() or member).expires_s - now_s
    text = f"{record.name}, {grid.role.name.lower()}, for another {humanize.seconds(left_s)}"
    if failure and left_s < WARNING_S:
        return Finding("grid", f"{text}; not renewed: {failure}", f"start the owner's peer, or {again}")
    return Finding("grid", text)


def _check_sandbox(state_dir: Path, grid: GridMembership | None) -> Finding:
    saved = grid.record if grid is not None and grid.record.sandbox else None
    try:
        sandbox = Sandbox([state_dir], saved.allow_read, saved.allow_network) if saved else Sandbox()
    except SandboxUnavailable as error:
        if saved:
            return Finding("sandbox", f"on, but unavailable: {error.cause}", error.remedy, True)
        return Finding("sandbox", f"off, and unavailable: {error.cause}", error.remedy)
    return Finding("sandbox", f"on: {sandbox.describe()}" if saved else "available, and not saved for peers")


def _check_options(grid: GridMembership) -> Iterator[Finding]:
    """Check the remembered settings, and the options of the peer that was started last."""
    record = grid.record
    named = {*record.last_options, *([FUNCTIONS_FROM] if record.functions_from else [])}
    is_public = not record.local or endpoints.needs_key(record.local)
    for useless in find_useless_options(grid, named, is_public):
        yield Finding("options", *useless, is_problem=True)


def _check_peers(grid: GridMembership, missing: MissingNodes) -> Iterator[Finding]:
    """See who answers of those that this machine knows. Of several addresses of a machine one is enough."""
    candidates = dict.fromkeys((*grid.peers, *list_owner_endpoints(grid.record), *locate_peers(grid)))
    answering = {one.endpoint: one for one in survey(candidates, grid.state_dir)}
    reached = {endpoints.parse(one).key for one in answering}
    if answering:  # then `survey` has not waited for slow ones
        silent = [peer for peer in grid.peers if endpoints.parse(peer).key not in reached]
        answering |= {one.endpoint: one for one in survey(silent, grid.state_dir)}
        reached = {endpoints.parse(one).key for one in answering}
    for peer in candidates:
        where = endpoints.shown(peer).removeprefix("tcp://")
        seen = answering.get(peer)
        if seen is not None and seen.refusal:
            yield Finding(
                "peer", f"{seen.node} at {where} is refused", humanize.text(seen.refusal), is_problem=True
            )
        elif seen is not None and seen.full_at:
            text = f"{seen.node} at {where} is full: it has reached its limit of {seen.full_at} links"
            yield Finding("peer", text, advise_on_full(seen.is_tracker), is_problem=True)
        elif seen is not None:
            yield Finding("peer", f"{seen.node} answers at {where} in {humanize.seconds(seen.rtt_ns / 1e9)}")
        elif peer == grid.record.local:
            yield Finding("peer", "none runs on this machine", "start one with zlb-peer")
        elif peer in grid.peers and endpoints.parse(peer).key not in reached:
            yield Finding("peer", *_explain_silence(peer, where), is_problem=True)
    usable = tuple(peer for peer, seen in answering.items() if not (seen.full_at or seen.refusal))
    watched, missing = _watch(usable, grid.state_dir, missing)
    for difference in list_differences(watched):  # mixed versions are no problem
        yield Finding("versions", *difference)
    yield from _check_added_hosts(
        grid, [*(one.node for one in watched), *(one.node for one in answering.values())]
    )
    yield from _report_missing(missing)


def _watch(
    peers: tuple[Endpoint, ...], state_dir: Path, missing: MissingNodes
) -> tuple[list[PeerWatched], MissingNodes]:
    """Return these peers and all that they name, and `missing` as they correct it."""
    if not peers:
        return [], missing
    with watch_grid(peers, state_dir, polls=True) as watch:
        watch.wait_for_peers(threading.Event())
        return watch.list_peers(), watch.add_missing(missing)


def _report_missing(missing: MissingNodes) -> Iterator[Finding]:
    """Nothing is wrong with this machine, so these are no problems."""
    if missing.peers:
        yield Finding("missing", missing.describe_peers(), "unless that is intended, run zlb doctor there")
    if missing.trackers:
        yield Finding("trackers", missing.trackers, "see zlb tracker status")


def _check_added_hosts(grid: GridMembership, answering: list[str]) -> Iterator[Finding]:
    try:
        hosts = read_current_hosts(grid)
    except ZlbError as error:
        yield Finding("hosts", str(error), "then repeat zlb grid add", is_problem=True)
        return
    machines = set(map(find_machine, answering))
    routes = find_routes(grid)
    routes.finish_checks({host.curve for host in hosts})
    if tunnelled := [host.destination for host in hosts if routes.uses_ssh(host)]:
        yield Finding("hosts", f"reached through SSH: {' '.join(tunnelled)}")
    down = routes.list_down()
    for host in hosts:
        if fingerprint_of(host.curve) not in machines and not routes.uses_ssh(host):
            text = f"no peer answers on {host.destination}: {humanize.text(down.get(host, NO_ANSWER))}"
            yield Finding("hosts", text, f"run zlb grid add {host.destination}", is_problem=True)


def _explain_silence(peer: Endpoint, where: str) -> tuple[str, str]:
    """Return why no peer answers there, and what to do."""
    resolved = resolve_now(Endpoint(endpoints.shown(peer)))
    if resolved is None:
        return (
            f"{where}: no such host",
            "check the name, or join again with an invitation that has an address",
        )
    parts = endpoints.parse(resolved)
    try:
        socket.create_connection((parts.host.strip("[]"), int(parts.port)), PROBE_S).close()
    except ConnectionRefusedError:
        return f"{where}: nothing is listening there", "start zlb-peer on that machine"
    except OSError:
        moved = "if its address has changed, run its peer with --beacon, or join with a new invitation"
        return f"{where} cannot be reached", f"open port {parts.port} in the firewall and NAT there; {moved}"
    return (
        f"{where} does not accept this machine",
        "check with zlb grid members on the owner's machine that this one is a member",
    )


def _check_reach(grid: GridMembership) -> Finding:
    """Only others can tell whether they reach us: see whether any has, else ask them to try.

    A member may be behind NAT. That is a problem only for the owner, who admits others, and if it advertises a port.
    """
    port = endpoints.parse(grid.record.local or grid.record.listen).port
    if port == "*":
        return Finding("port", "a different one at each start", "use a fixed one: --listen 'tcp://*:7401'")
    visitors = list_visitors(int(port))
    if visitors:
        return Finding("port", f"{port}: {', '.join(sorted(visitors))} came in")
    if not find_listening([Endpoint(f"tcp://localhost:{port}")], PROBE_S):
        return Finding("port", f"{port}: no peer of this machine listens there now")
    certificate = grid.record.certificate
    question = [*([Credential(certificate)] if certificate else []), ReachRequest(int(port))]
    ask = partial(call_peers, grid.curve, question=question, answers=(ReachReply,), is_one_enough=True)
    owner = list_owner_endpoints(grid.record)
    others = [peer for peer in list_all_endpoints(grid.record) if peer not in owner]
    for asked, reply in (ask(owner, patience_s=REACH_S) or ask(others, patience_s=REACH_S)).items():
        assert isinstance(reply, ReachReply), "the only kind that is an answer"
        by = endpoints.shown(asked).removeprefix("tcp://")
        if reply.is_reached:
            return Finding("port", f"{port}: {by} reaches this machine at {reply.host}")
        text = f"{port}: {by} cannot connect to this machine at {reply.host}"
        remedy = f"open port {port} in the firewall and NAT here; jobs arrive without that too"
        return Finding("port", text, remedy, is_problem=grid.is_owner or bool(grid.record.advertise))
    return Finding(
        "port",
        f"{port}: not tested, because no other member is reachable",
        "run zlb doctor on another machine",
    )
