"""Whose `X-Forwarded-*` headers a gateway believes."""

from ipaddress import ip_network

import pytest

from tests.support.gateways import parse_request
from zlb.gateway.proxy.forwarding import Origin, find_origin

TRUSTED = ip_network("10.0.0.0/8"), ip_network("::1")


def find(remote, **headers):
    named = {f"X-Forwarded-{name}": value for name, value in headers.items()}
    return find_origin(Origin(remote, "http"), parse_request(**named).controls, TRUSTED)


def test_only_trusted_proxies_are_believed():
    headers = {"For": "192.0.2.1", "Proto": "HTTPS", "Host": "shop.example"}
    assert find("192.0.2.9", **headers) == Origin("192.0.2.9", "http")
    for proxy in ("10.1.2.3", "::1", "::ffff:10.1.2.3"):
        assert find(proxy, **headers) == Origin("192.0.2.1", "https", "shop.example")


@pytest.mark.parametrize(
    ("header", "client"),
    [
        ("198.51.100.1, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
        ("10.0.0.3,10.0.0.2", "10.0.0.3"),
        ("192.0.2.1:4711", "192.0.2.1"),
        ("[2001:db8::1]:4711", "2001:db8::1"),
        ('2001:db8::1%";proto=https', "2001:db8::1"),
        ("192.0.2.1, unknown", "10.0.0.1"),
        ("", "10.0.0.1"),
    ],
)
def test_the_client_is_the_last_untrusted_address(header, client):
    assert find("10.0.0.1", For=header).client == client


def test_malformed_or_prepended_values_are_ignored():
    assert find("10.0.0.1", Proto="gopher", Host='a";for=b') == Origin("10.0.0.1", "http")
    assert find("10.0.0.1", Proto="https, http", Host="forged, real") == Origin("10.0.0.1", "http", "real")
