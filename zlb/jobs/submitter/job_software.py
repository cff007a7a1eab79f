"""Decides which files of the submitter's software a detached job carries: those that its peers lack.

The peers prepare the software during the submission, and the job keeps whatever they have asked for. If no peer of some
platform can be asked, it carries everything for that platform. `stored/carried_software.py` is the keeper's side.
"""

import logging
import threading
from contextlib import closing

from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.calls.runners.software_answers import FindSoftware
from zlb.calls.runners.software_survey import SoftwareSurvey, SurveyOutcome
from zlb.core.capacity import Needs
from zlb.core.grid_errors import InstallFailed, Refused, Unreachable
from zlb.core.software import PACKAGE_LIST, Wanted
from zlb.jobs.stored.carried_software import open_copies
from zlb.jobs.stored.formats import RunRules
from zlb.membership.grid_target import GridTarget
from zlb.membership.host_routes import list_down_hosts
from zlb.software.packages.description import Package
from zlb.software.parts import list_descriptions, list_parts
from zlb.software.supply import read_platform
from zlb.store.blobs import Blob
from zlb.wire.call_batches import RunSetup

log = logging.getLogger("zlb")


class JobSoftware:
    """The search for the files that one job has to carry. They come from `find`."""

    def __init__(self, target: GridTarget, setup: RunSetup, find: FindSoftware) -> None:
        self._target = target
        self._setup = setup
        self._find = find
        self._answers: dict[Wanted, Blob | str] = {}
        self._error: OSError | None = None
        self._finding = threading.Lock()
        """The survey's thread may still be packing a file for a peer that has left."""

    def gather(self, rules: RunRules, needs: Needs, takes_any_python: bool) -> dict[Wanted, Blob | str]:
        """Return the answers for the job's runner to give. Raise `OSError`."""
        outcome = self._survey(rules, needs, takes_any_python)
        with self._finding:
            asked = list(self._answers)
        # A peer that shares the submitter's conda environment is prepared without having asked for anything.
        served = outcome.prepared & {wanted.platform for wanted in asked}
        unserved = set(outcome.unprepared - served)
        expects_others = not outcome.has_peers or list_down_hosts(self._target.state_dir)
        if expects_others and not (served or unserved):
            unserved.add(read_platform())
        origin = self._setup.package_origin
        for platform in unserved:
            self._add(list_descriptions(origin, platform), includes_cached=True)
        self._add(asked, includes_cached=False)
        return self.describe()

    def describe(self) -> dict[Wanted, Blob | str]:
        """Return the answers so far, and the list with which this machine compares its packages. Raise `OSError`."""
        descriptions = list_descriptions(self._setup.package_origin, read_platform())
        self._add([wanted for wanted in descriptions if wanted.kind == PACKAGE_LIST], includes_cached=False)
        if self._error:
            raise self._error
        with self._finding:
            return dict(self._answers)

    def keep_temporary(self) -> None:
        """Carry the packages that this machine will lack once the submitter has ended. Raise `OSError`."""
        copies = open_copies(self._setup.package_origin)
        for wanted, answer in self.describe().items():
            parts = list_parts(wanted, answer) if isinstance(answer, Blob) else {}
            for request, part in parts.items():
                if isinstance(part, Package) and not copies.find_files(part):
                    self._keep(request)

    def _survey(self, rules: RunRules, needs: Needs, takes_any_python: bool) -> SurveyOutcome:
        try:
            options = PeerRunOptions(
                uses_volunteers=rules.uses_volunteers,
                takes_any_python=takes_any_python,
                find_software=self._keep,
                has_own_python=self._setup.has_own_python,
            )
            survey = SoftwareSurvey(self._target.endpoints, self._target.state_dir, options)
            with closing(survey):
                return survey.prepare(self._setup, needs)
        except (Refused, Unreachable) as error:  # the job waits for peers, and its status says why
            log.debug("no peer can be asked what software it lacks: %s", error)
            return SurveyOutcome()

    def _add(self, requests: list[Wanted], includes_cached: bool) -> None:
        """Keep these answers and the parts that they list, or only those parts that no keeper has in its cache."""
        for wanted in requests:
            try:
                answer = self._keep(wanted)
            except InstallFailed:  # a job that moves may lack it, which the peer that needs it will report
                continue
            if isinstance(answer, Blob):
                parts = list_parts(wanted, answer)
                self._add(
                    [one for one, part in parts.items() if includes_cached or part is None], includes_cached
                )

    def _keep(self, wanted: Wanted) -> Blob | str:
        with self._finding:
            try:
                self._answers[wanted] = self._find(wanted)
            except OSError as error:
                self._error = error
                raise
            return self._answers[wanted]
