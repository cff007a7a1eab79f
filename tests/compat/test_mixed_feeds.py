"""Feeds between this release and the previous one."""

import signal

import pytest

from tests.compat.releases import CURRENT, PREVIOUS, ZLB, open_releases

pytestmark = pytest.mark.slow


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("serving", "following"), [(CURRENT, PREVIOUS), (PREVIOUS, CURRENT)])
@pytest.mark.parametrize("kind", ["publish", "serve"])
def test_a_follower_outlives_a_restart_of_the_other_release(tmp_path_factory, serving, following, kind):
    with open_releases(tmp_path_factory) as releases:
        source = releases.install(serving, "machine")
        first = source.start(*ZLB, "feed", kind, "t", "--command", "echo one")
        first.wait_for(" at tcp")
        follower = releases.install(following, "machine").start(*ZLB, "feed", "follow", "t")
        follower.wait_for("^one$")
        assert first.end(signal.SIGTERM) == 0
        source.start(*ZLB, "feed", kind, "t", "--command", "echo two")
        follower.wait_for("^two$")
