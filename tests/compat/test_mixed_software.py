"""A project's packages in a grid with release 0.6.0, which knows them only by name."""

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_6, open_releases
from tests.support.virtual_environments import make_environment
from tests.support.wheels import make_wheel
from zlb.protocols.calls.software_notices import BY_NAME


@pytest.mark.slow
@pytest.mark.parametrize(("submitter", "host"), [(CURRENT, RELEASE_0_6), (RELEASE_0_6, CURRENT)])
@pytest.mark.nightly
def test_items_run_and_a_new_submitter_warns(submitter, host, tmp_path_factory, tmp_path, monkeypatch):
    make_environment(tmp_path / "study/.venv", make_wheel(tmp_path, "quince", "1"))
    monkeypatch.chdir(tmp_path / "study")
    with open_releases(tmp_path_factory) as releases:
        peer = releases.install(host, "desk").serve("peer")
        words = "run", "--project", "--peer", peer.endpoint, ".venv/bin/quince", ":::", "a", "b"
        answer = releases.install(submitter, "desk").run(*words)
    assert answer.out == "1\n1\n"
    assert answer.err.count(BY_NAME) == (submitter == CURRENT)
