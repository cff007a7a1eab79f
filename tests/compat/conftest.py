"""A keeper and a laptop, each of any release."""

import pytest

from tests.compat.releases import RELEASE_0_4, open_releases
from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from zlb.protocols.membership.admission import GridRole


class Lab:
    """A keeper, and a laptop whose functions it runs. Each has a network namespace of its own."""

    def __init__(self, releases, internet, root):
        machines = GridMachines(internet, root)
        self._releases = releases
        self._keeper = machines.add("lab", GridRole.OWNER)
        self._laptop = machines.add("laptop", peers=(self._keeper.endpoint(7401),))

    def _install(self, release, machine):
        if release == RELEASE_0_4:  # it would have written the same fields in the first format
            path = machine.state_dir / "grid.json"
            path.write_text(path.read_text().replace('"format":2', '"format":1'))
        installation = self._releases.install(release, prefix=tuple(machine.host.command()))
        installation.environment["ZLB_STATE_DIR"] = str(machine.state_dir)
        return installation

    def start_keeper(self, release, **variables):
        keeper = self._install(release, self._keeper)
        keeper.environment |= variables
        return keeper.serve("peer", "--functions-from", self._laptop.fingerprint, listen="tcp://*:7401")

    def list_kept(self, job):
        return list(self._keeper.state_dir.glob(f"jobs/{job}/result-*"))

    def install_submitter(self, release):
        return self._install(release, self._laptop)


@pytest.fixture
def lab(tmp_path_factory, tmp_path, monkeypatch):
    if why := explain_unavailable():
        pytest.skip(why)
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    with Internet() as internet, open_releases(tmp_path_factory) as releases:
        yield Lab(releases, internet, tmp_path / "states")
