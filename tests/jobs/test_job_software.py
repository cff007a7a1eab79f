"""What a detached job carries of its submitter's software, and how its runner answers from that."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.conda import make_conda_environment, make_package
from tests.support.skips import needs_programs
from tests.support.virtual_environments import make_environment
from tests.support.wheels import configure_uv, make_wheel
from zlb.calls.host.software_link import SoftwareLink
from zlb.calls.pool.environments import NOT_COMPARED
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.runners import software_survey
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.calls.runners.software_answers import OwnSoftware, SoftwareAnswers
from zlb.calls.runners.software_survey import SurveyOutcome
from zlb.core.capacity import Needs
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import PACKAGE, PACKAGE_LIST, Platform, Wanted
from zlb.jobs.stored.carried_software import CarriedSoftware
from zlb.jobs.stored.formats import SOFTWARE, RunRules
from zlb.jobs.submitter.job_software import JobSoftware
from zlb.membership.grid_target import GridTarget
from zlb.software.conda.installing import locate_archive
from zlb.software.conda.providers import offer_environment
from zlb.software.packages.offer import PackageOffer
from zlb.software.parts import list_parts
from zlb.software.supply import GoneReason, read_platform
from zlb.wire.call_batches import CondaOrigin, PackageOrigin, RunSetup

HERE = frozenset([read_platform()])
LIST = Wanted(PACKAGE_LIST, platform=read_platform())
SETUP = RunSetup(package_origin=PackageOrigin(identity=b"mine"))


@pytest.fixture
def venv(tmp_path):
    return make_environment(tmp_path / "venv", make_wheel(tmp_path, "quince", "1"))


@pytest.fixture
def own(venv):
    return OwnSoftware(PackageOffer(venv.list_sites(), venv.version).providers)


def carry(answers, prefix=""):
    setup = RunSetup(package_origin=PackageOrigin(prefix=prefix.encode()))
    plan = Mock(setup=setup, unsupplied=(), supplied=answers, setup_blobs={SOFTWARE: answers.values()})
    return CarriedSoftware(plan, Mock())


@pytest.mark.parametrize(
    ("outcome", "asked", "kinds"),
    [
        pytest.param(SurveyOutcome(True, HERE), [], [PACKAGE_LIST], id="shared disk"),
        pytest.param(SurveyOutcome(True, HERE), [LIST], [PACKAGE_LIST], id="cached"),
        pytest.param(SurveyOutcome(True, HERE, HERE), [LIST], [PACKAGE_LIST], id="one of two rests"),
        pytest.param(
            SurveyOutcome(True, HERE, HERE), [], [PACKAGE_LIST, PACKAGE], id="one shares, one rests"
        ),
        pytest.param(SurveyOutcome(True, unprepared=HERE), [LIST], [PACKAGE_LIST, PACKAGE], id="lost link"),
        pytest.param(SurveyOutcome(), [], [PACKAGE_LIST, PACKAGE], id="no peer"),
    ],
)
def test_a_job_carries_everything_only_if_no_peer_could_be_asked(own, tmp_path, outcome, asked, kinds):
    software = JobSoftware(GridTarget(tmp_path, 1), SETUP, own.find)
    software._survey = Mock(return_value=outcome)
    for wanted in asked:
        software._keep(wanted)
    assert [wanted.kind for wanted in software.gather(RunRules(), Needs(), True)] == kinds


def test_the_survey_lets_its_announcement_name_a_remedy(monkeypatch):
    connection = Mock()
    monkeypatch.setattr(software_survey, "PeerConnection", lambda *_: connection)
    connection.failure = ""
    connection.call = lambda step: step(0)
    connection.node.calls.peers.sessions = {
        "lab": Mock(node="lab", is_volunteer=False, explain_misfit=lambda _: "")
    }
    connection.me = "laptop"
    software_survey.SoftwareSurvey((), Path(), PeerRunOptions()).prepare(SETUP, Needs())
    assert connection.node.calls.software_notices.origin is SETUP.package_origin


def test_a_later_peer_gets_the_list_of_the_newest_platform_that_it_can_run():
    def want(version, machine="x86_64"):
        return Wanted(PACKAGE_LIST, platform=Platform("Linux", machine, version))

    software = carry({want(version): version for version in ("2.9", "2.31", "2.39")})
    assert software.find(want("2.35")) == "2.31"
    for wanted in want("2.5"), want(""), want("2.39", "aarch64"):
        with pytest.raises(InstallFailed, match="submit it again"):
            software.find(wanted)


def test_a_keeper_supplies_its_own_copy_only_if_it_is_listed_and_equal(own, venv):
    answers = {LIST: own.find(LIST)}
    [package] = list_parts(LIST, answers[LIST])
    assert carry(answers, venv.prefix).find(package).to_bytes() == own.find(package).to_bytes()
    with pytest.raises(InstallFailed):
        carry({}, venv.prefix).find(package)
    Path(venv.list_sites()[0], "quince.py").write_text("edited")
    with pytest.raises(InstallFailed):
        carry(answers, venv.prefix).find(package)


@pytest.mark.slow
@needs_programs("micromamba")
def test_a_job_carries_the_installer_and_its_keeper_adds_cached_conda_packages(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    archive = make_package(tmp_path / "channel", "tool")
    prefix = make_conda_environment(tmp_path / "prefix", tmp_path / "channel", "tool")
    setup = RunSetup(package_origin=PackageOrigin(conda=(CondaOrigin(b"", b"", b""),)))
    software = JobSoftware(GridTarget(tmp_path, 1), setup, OwnSoftware(offer_environment(0, prefix, {})).find)
    software._survey = Mock(side_effect=[SurveyOutcome(True, HERE), SurveyOutcome()])
    listing = Wanted("conda-0.list", platform=read_platform())
    [(package, part), (installer, _)] = list_parts(listing, software._keep(listing)).items()
    answers = software.gather(RunRules(), Needs(), True)
    assert list(answers) == [listing, installer] and answers[installer].size
    locate_archive(part).parent.mkdir(parents=True)
    locate_archive(part).write_bytes(archive.read_bytes())
    assert carry(answers).find(package).to_bytes() == archive.read_bytes()
    assert software.gather(RunRules(), Needs(), True)[package].to_bytes() == archive.read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("origin", [None, PackageOrigin("some-platform")])
def test_only_explicit_requirements_are_installed_by_name_without_a_warning(tmp_path, monkeypatch, origin):
    make_wheel(tmp_path, "quince", "1")
    for name, value in configure_uv(tmp_path, tmp_path).items():
        monkeypatch.setenv(name, value)
    warnings = []
    group = WorkerGroup(warn=warnings.append)
    group.prepare_software(RunSetup(requirements="quince==1", package_origin=origin), lambda: None)
    assert group.environment.python.result()
    group.environment.close(wait=True)
    assert warnings == ([NOT_COMPARED] if origin else [])


def test_a_peer_goes_on_without_a_lost_package_only_if_it_is_the_only_machine():
    def fetch(*peers):
        link = SoftwareLink(lambda item: answers.request(item.wanted))
        answers = SoftwareAnswers(carry({}).find, lambda *answer: link.on_answer(*answer, ""), lambda: peers)
        try:
            return link.fetch([Wanted(PACKAGE, "ab")])[0]
        finally:
            answers.close()

    assert isinstance(fetch("lab.aa.1", "lab.aa.2"), GoneReason)
    with pytest.raises(InstallFailed, match="submit it again"):
        fetch("lab.aa.1", "pc.bb.1")
