"""The options of `zlb web`."""

import pytest


@pytest.mark.parametrize("job", ["nightly", "j-7Q2MX", "j-7q2mxk", "Mining"])
def test_an_offer_that_cannot_be_a_job_id_is_refused(call, job):
    result = call("web", "--lend", "--offer", job)
    assert result.exit_code == 2 and "--offer takes a job id" in result.stderr
