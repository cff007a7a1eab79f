"""Fixed setups of `bin/compare gateways`, with each option and most steps.

Whether a gateway is replaced without a reset depends on the system's settings, so only fresh seeds do that.
"""

import pytest

from tests.compat.releases import ROOT
from tests.modes.gateways.setups import GatewaySetup, play_setup
from tests.support.skips import needs_programs

pytestmark = [pytest.mark.slow, needs_programs("openssl")]

SETUPS = (
    GatewaySetup(1, ["transfer", "use_websockets", "log_in", "ask_odd_targets"], ["path"], backend_tls=True),
    GatewaySetup(2, ["name_models", "overload", "restart_backends"], ["host", "model"], slots=1, checks=True),
    GatewaySetup(4, ["fail_sessions", "drain_login", "keep_sessions", "send_lax_json"], []),
    GatewaySetup(1, ["share_addresses", "query_models", "keep_sessions", "fail_successor"], []),
    pytest.param(GatewaySetup(2, ["flood_dead_pool"], []), marks=pytest.mark.nightly),
    GatewaySetup(5, ["stall_checks"], [], backend_tls=True),
    GatewaySetup(
        3,
        ["transfer", "overload", "leave_midway", "restart_backends"],
        [],
        uvloop=False,
        client_tls=True,
        backend_tls=True,
        slots=1,
    ),
)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("setup", SETUPS)
def test_site_has_no_fault(setup):
    faults, said = play_setup(setup, ROOT)
    assert not faults, said
