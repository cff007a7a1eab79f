"""The options of `zlb web`."""

import pytest

from zlb.web import server


@pytest.mark.parametrize("job", ["nightly", "j-7Q2MX", "j-7q2mxk", "Mining"])
def test_an_offer_that_cannot_be_a_job_id_is_refused(call, job):
    result = call("web", "--lend", "--offer", job)
    assert result.exit_code == 2 and "--offer takes a job id" in result.stderr


@pytest.mark.parametrize(
    ("given", "normalised"),
    [
        ("HTTPS://Grid.Test:443/Zlb/", "https://grid.test/Zlb"),
        ("http://grid.test:443", "http://grid.test:443"),
        ("http://[::1]:80/user/a%40b/proxy/8700", "http://[::1]/user/a%40b/proxy/8700"),
    ],
)
def test_a_public_url_is_normalised_like_an_origin(call, monkeypatch, given, normalised):
    served = []
    monkeypatch.setattr(server, "serve", lambda _target, options, *_: served.append(options.public_url))
    assert call("web", "--peer", "127.0.0.1:7001", "--public-url", given).exit_code == 0
    assert served == [normalised]


@pytest.mark.parametrize(
    "url",
    ["grid.test:9000", "ftp://a", "http://a:0", "http://u:p@a", "http://a/#b", "http://a/{b}", "http://a/?b"],
)
def test_a_bad_public_url_is_refused(call, url):
    result = call("web", "--public-url", url)
    assert result.exit_code == 2 and "http[s]://HOST[:PORT][/PATH]" in result.stderr
