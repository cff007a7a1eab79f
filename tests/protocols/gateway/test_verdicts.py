"""Which statuses count against a backend."""

import pytest

from zlb.protocols.gateway.verdicts import Verdict, judge_status


@pytest.mark.parametrize(
    ("statuses", "verdict"),
    [
        ((200, 399), Verdict.OK),
        ((400, 404, 501, 505), Verdict.REFUSED),
        ((429, 500, 507), Verdict.ERROR),
        ((502, 503, 504), Verdict.FAILED),
    ],
)
def test_each_status_has_its_verdict(statuses, verdict):
    assert set(map(judge_status, statuses)) == {verdict}
