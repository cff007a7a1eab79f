"""`zlb-tracker`: a member of the replicated tracker, and what people do with the cluster."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource
from msgspec import MsgspecError

from zlb.cli.commands import tracker_members
from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.cluster_list import ClusterType
from zlb.cli.options.command import option
from zlb.cli.options.insecure import refuse_insecure
from zlb.cli.output.event_log import EventLog
from zlb.core import endpoints, humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, NeighbourLost, NeighbourUp, Notice, RoleChanged
from zlb.core.ids import LONE_TRACKER, Endpoint, NodeId
from zlb.drivers.running_nodes import NodeEntry, list_running

if TYPE_CHECKING:
    from zlb.core.replica import Configuration

WHERE, CLUSTER, OUTPUT = "Where", "Cluster", "Output"
DEFAULT_DATA = "tracker"

EPILOG = """\b
Examples:
  zlb-tracker
  zlb-tracker --cluster lab1,lab2,lab3    # the same line on these three machines of a grid
  zlb-tracker --data a --listen tcp://127.0.0.1:7101 --cluster a=tcp://127.0.0.1:7101,b=tcp://127.0.0.1:7102,c=tcp://127.0.0.1:7103
  zlb tracker status --tracker tcp://127.0.0.1:7101
  zlb tracker add d=tcp://127.0.0.1:7104 --tracker tcp://127.0.0.1:7101

A new cluster forms once all trackers in --cluster run, with the same list.
Names alone imply --id, --data and --listen 'tcp://*:7101'.
Ctrl-C or SIGTERM stops it, and leaves it a member: start it again with the same directory.
"""


@shared.group("tracker", invoke_without_command=True, epilog=EPILOG)
@option(
    "--data",
    heading=WHERE,
    type=types.DIRECTORY,
    metavar="DIR",
    show_default=f"{DEFAULT_DATA} in the state directory, unless --cluster has endpoints",
    help="Directory of the Raft log.",
)
@shared.listen_options(
    WHERE, "Endpoint for peers, clients and the other trackers.", default=types.DEFAULT_TRACKER
)
@shared.state_dir_option(WHERE)
@refuse_insecure
@option(
    "--cluster",
    heading=CLUSTER,
    type=ClusterType(),
    help="All founders, or when joining the current members: names in the grid, or ID=ENDPOINT.",
)
@option("--bootstrap", is_flag=True, help="Start a single-member cluster; members can be added later.")
@option(
    "--new-cluster-from",
    type=types.DIRECTORY,  # later starts no longer need the backup
    metavar="DIR",
    help="Disaster recovery: start a cluster of one, in a new --data, from a backup or a survivor's directory.",
)
@option(
    "--id",
    type=types.NodeNameType(),
    show_default=f"its entry in --cluster, or that of its log; else {LONE_TRACKER}, or in a grid the machine's name",
    help="Member id of this tracker.",
)
@option(
    "--name",
    envvar="ZLB_CLUSTER_NAME",
    type=types.NodeNameType(),
    metavar="NAME",
    default="zlb",
    help="Cluster name. Trackers with a different one are refused.",
)
@option(
    "--election-timeout",
    type=types.DurationType(),
    default="500ms",
    help="Raft election timeout, randomised up to twice this value; 150ms suits a fast network.",
)
@option(
    "--adopt",
    is_flag=True,
    help="Accept a moved data directory. It must be the latest state, and no other copy may ever run.",
)
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object per line.")
@shared.common_options(
    OUTPUT, quiet="Print only warnings and errors.", verbose="Prefix each line with a UTC timestamp."
)
@click.pass_context
def tracker(ctx: click.Context, /, **given: Any) -> None:
    """Run a tracker: a registry of peers and jobs, replicated with Raft.

    Its jobs outlive the submitter. Without options it is a cluster of one, unless this machine knows another cluster.
    Peers and commands find the trackers of their state directory and of their grid. A cluster of three tolerates the
    loss of one. The commands below administer a running cluster.
    """
    if ctx.invoked_subcommand is not None:
        said = [name for name in given if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE]
        if said:
            option_name = "--" + said[0].replace("_", "-")
            raise click.UsageError(
                f"{option_name} is for starting a tracker; put a subcommand's options after its name"
            )
        return
    given["is_named"] = isinstance(given["cluster"], list)
    if given["is_named"]:
        given |= _expand_names(
            given, has_listen=ctx.get_parameter_source("listen") is not ParameterSource.DEFAULT
        )
    if given["data"] is None and (given["cluster"] or given["new_cluster_from"]):
        raise click.UsageError("with --cluster or --new-cluster-from, a tracker needs --data DIR for its log")
    entry = ctx.with_resource(NodeEntry(given["state_dir"], "tracker"))  # before the slow imports
    _serve(given, entry)


def _serve(given: dict[str, Any], entry: NodeEntry) -> None:
    from zlb.drivers.process_setup import prepare_process
    from zlb.tracker.run_tracker import TrackerOptions, TrackerStarted, run_tracker
    from zlb.tracker.self_listing import TrackerListing

    def on_event(event: Event | TrackerStarted) -> None:
        listing.on_event(event)
        journal.on_event(event)

    _refuse_twin(given["state_dir"], given["listen"])
    if given["data"] is None:
        given |= _choose_default_data(given)
    listing = TrackerListing(entry, given["state_dir"], given["data"])
    me, founders, members = _choose_founders(given)
    options = TrackerOptions(
        me=me,
        cluster=given["name"],
        founders=founders,
        endpoints=members,
        data=given["data"],
        adopt=given["adopt"],
        listen=given["listen"],
        advertise=given["advertise"],
        election_ns=given["election_timeout"],
        state_dir=given["state_dir"],
        survivor=given["new_cluster_from"],
        is_named=given["is_named"],
    )
    with (
        TrackerLog(given["json"], given["quiet"], given["verbose"]) as journal,
        shared.log_lines(journal.say, given["quiet"] or given["json"]),
        stop_on_signals() as stop,
    ):
        prepare_process()
        try:
            run_tracker(options, on_event, stop)
        except MsgspecError:  # of a snapshot: whatever else is damaged has a checksum that shows it
            then = "upgrade zlb on this machine"
            why = f"its log was written by a version of zlb that this one cannot read: {then}"
            raise ZlbError(why, ExitCode.FAILED) from None
        journal.bye()


def _refuse_twin(state_dir: Path, listen: Endpoint) -> None:
    local = endpoints.shown(endpoints.with_host(listen, "127.0.0.1"))
    for node in list_running(state_dir):
        if node.kind == "tracker" and endpoints.shown(node.endpoint) == local:
            why = f"{listen} is in use: your tracker is running already, as process {node.pid}"
            raise ZlbError(why, ExitCode.BIND)


def _expand_names(given: dict[str, Any], has_listen: bool) -> dict[str, Any]:
    """Return the options that a --cluster of machines' names implies. All members use the port of --listen."""
    from zlb.membership.grid_membership import find_grid
    from zlb.tracker.named_cluster import refuse_log
    from zlb.tracker.raft_store import RaftStorage

    grid = find_grid(given["state_dir"])
    if grid is None:
        raise click.UsageError(
            "--cluster names machines of a grid, but this machine is not in one: run zlb grid join with an "
            "invitation from zlb grid invite --own --role tracker. On one machine, write ID=ENDPOINT"
        )
    port = endpoints.parse(given["listen"]).port
    listen = given["listen"] if has_listen else Endpoint(f"tcp://*:{port}")
    if endpoints.is_local(listen) or port == "*":
        raise click.UsageError(
            "with names in --cluster, --listen needs a fixed port that other machines can reach"
        )
    me = NodeId(grid.record.name)
    if given["id"] not in (None, me):
        raise click.UsageError(f"with names in --cluster, --id must be this machine's name: {me}")
    data = given["data"] or given["state_dir"] / DEFAULT_DATA
    logged = RaftStorage.read_node(data, given["name"])
    if logged is not None and logged != me:
        raise refuse_log(data, [logged])
    members = {name: Endpoint(f"tcp://{name}:{port}") for name in given["cluster"]}
    return {"id": me, "data": data, "listen": listen, "cluster": members}


def _choose_default_data(given: dict[str, Any]) -> dict[str, Any]:
    """Return the options that a tracker without --data implies."""
    from zlb.tracker.raft_store import RaftStorage
    from zlb.tracker.second_cluster import refuse_second_cluster

    data = given["state_dir"] / DEFAULT_DATA
    if given["bootstrap"] or RaftStorage.is_at(data):
        return {"data": data}
    refuse_second_cluster(given["state_dir"])
    return {"data": data, "bootstrap": True}


def _choose_founders(given: dict[str, Any]) -> tuple[NodeId, Configuration, dict[NodeId, Endpoint]]:
    """Return this tracker's id, the founders (none for one that joins), and where the others are."""
    from zlb.core.replica import Configuration

    others: dict[NodeId, Endpoint] = given["cluster"] or {}
    survivor = given["new_cluster_from"]
    if (given["bootstrap"] or survivor) and others:
        said = "--new-cluster-from" if survivor else "--bootstrap"
        raise click.UsageError(f"{said} starts a single-member cluster and cannot be combined with --cluster")
    if survivor and survivor.resolve() == given["data"].resolve():
        raise click.UsageError(
            "--new-cluster-from does not modify its source, so --data must be a new directory"
        )
    me = _choose_id(given)
    if given["bootstrap"] or survivor:
        return me, Configuration((me,)), {}
    return me, Configuration(tuple(sorted(others)) if me in others else ()), others


def _find_machine_name() -> NodeId:
    """Return what this machine is called in its grid: there, a tracker has its machine's name."""
    from zlb.membership.grid_membership import find_grid

    grid = find_grid(shared.chosen_state_dir())
    return NodeId(grid.record.name) if grid is not None else LONE_TRACKER


def _choose_id(given: dict[str, Any]) -> NodeId:
    from zlb.tracker.raft_store import RaftStorage

    if given["id"] is not None:
        return NodeId(given["id"])
    others: dict[NodeId, Endpoint] = given["cluster"] or {}
    for node, endpoint in others.items():
        if endpoint == given["listen"]:
            return node
    if logged := RaftStorage.read_node(given["data"], given["name"]):
        return logged
    if endpoints.needs_key(given["listen"]):
        me = _find_machine_name()
        if me not in (*others, LONE_TRACKER):
            _refuse_other_id(me, given["listen"], others)
        return me
    if not others:
        return LONE_TRACKER
    raise click.UsageError(
        f"--cluster has no entry for {given['listen']}: correct --listen, or give this tracker's --id"
    )


def _refuse_other_id(me: NodeId, listen: Endpoint, listed: dict[NodeId, Endpoint]) -> None:
    """If every founder were listed under another id than its own, all would wait to be added."""
    from zlb.drivers.dns import list_own_addresses, resolve_now

    port = endpoints.parse(listen).port
    for node, endpoint in listed.items():
        where = resolve_now(endpoint)
        if where is None or endpoints.parse(where).port != port:
            continue
        if endpoints.is_local(where) or endpoints.parse(where).host in list_own_addresses():
            raise click.UsageError(
                f"--cluster calls this machine {node}, but in a grid a tracker's id is its machine's name: write "
                f"{me}={endpoints.shown(endpoint)}, and likewise for the others. To replace {node}, give --id {me}"
            )


for each in tracker_members.ALL:
    tracker.add_command(each)


class TrackerLog(EventLog):
    """A tracker's life: who leads, above all. Clients come and go every moment: that only with `verbose`."""

    _me = ""
    _last = ""

    def on_event(self, event: Event | Any) -> None:
        """Write what people or programs may want to know."""
        from zlb.tracker.run_tracker import TrackerStarted

        match event:
            case TrackerStarted(node, endpoint, cluster, founders):
                self._me = node
                line = f"{node} listening on {endpoint}, cluster {cluster}"
                if founders:
                    line += f" of {humanize.count(founders, 'tracker')}"
                self.write("listening", line, node=node, endpoint=endpoint, cluster=cluster)
            case RoleChanged(role, term, leader):
                self._on_role(role, term, leader)
            case Notice(text):  # about its cluster or its log: not to be missed
                self.warn("notice", text, text=text)
            case NeighbourUp() | NeighbourLost() if not (self.verbose or self.as_json):
                pass
            case _:
                super().on_event(event)

    def _on_role(self, role: str, term: int, leader: NodeId | None) -> None:
        """Say who leads. Elections that go on are not worth a line."""
        if role == "leader":
            line = f"{self._me} leads, term {term}"
        elif role == "follower" and leader is not None:
            line = f"{self._me} follows {leader}, term {term}"
        else:
            return
        if line != self._last:
            self._last = line
            self.write("role", line, role=role, term=term, leader=leader or self._me)


def main() -> None:
    """The command `zlb-tracker`."""
    tracker(prog_name="zlb-tracker")


if __name__ == "__main__":
    main()
