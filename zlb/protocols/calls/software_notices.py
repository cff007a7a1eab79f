"""Decides what the user hears of the installations on a run's peers. What several peers report is said once."""

from zlb.core import humanize, limits
from zlb.core.ids import NodeId
from zlb.protocols.calls.events import CallsNotice
from zlb.wire.call_batches import PackageOrigin
from zlb.wire.call_messages import SoftwareReport


class SoftwareNotices:
    """The reports of all peers of one run."""

    def __init__(self) -> None:
        self.has_announced = False
        """Whether the user knows that something is being installed."""
        self.expects_announcement = False
        """Whether a peer has asked for software. It says what it lacks once it has compared that. `CallScheduler` sets
        it on that request."""
        self.origin: PackageOrigin | None = None
        """That of the run's packages. Whoever sends a set-up to a peer sets it."""
        self._first: dict[SoftwareReport, NodeId] = {}
        """The peer that has first made each report."""
        self._is_any_ready = False
        self._failures: list[CallsNotice] = []
        """They wait until some peer is ready. If none ever is, the calls themselves fail with the cause."""

    def on_report(self, node: NodeId, report: SoftwareReport) -> list[CallsNotice]:
        if report in self._first or len(self._first) >= limits.SOFTWARE_NOTICES_MAX:
            return []
        self._first[report] = node
        text = humanize.text(report.text)
        match report.state:
            case "installing":
                remedy = "" if self.has_announced else _explain_leaving_out(self.origin)
                self.has_announced = True
                return [CallsNotice(f"installing {text}, first on {node}{remedy}", is_passing=True)]
            case "warning":
                return [CallsNotice(f"{node}: {text}")]
            case "failed":
                self._failures.append(CallsNotice(f"{node} gets no calls: {text}"))
            case "ready":
                self._is_any_ready = True
        if not self._is_any_ready:
            return []
        failures, self._failures = self._failures, []
        return failures

    def find_first(self, node: NodeId, why: str) -> NodeId:
        """Return the peer to name for a batch that `node` has not run, so that one cause has one text."""
        return self._first.get(SoftwareReport("failed", humanize.clip(why)), node)


def _explain_leaving_out(origin: PackageOrigin | None) -> str:
    """Return the end of a line about whole environments; nothing for packages that the user has listed."""
    if origin is None:
        return ""
    if origin.conda:
        return ". To leave them out, run without --conda (conda=False)"
    if origin.python:
        return ". If your commands do not need them, deactivate the virtual environment to leave them out"
    if origin.identity:
        return ". To leave them out, pass Grid(requirements=[...]) with only those that your calls need"
    return ""
