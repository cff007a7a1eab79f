"""A peer whose chosen port is taken between the choice and the bind."""

import socket

import pytest

from zlb.cli.commands.peer_port import run_at_free_port
from zlb.cli.options.types import DEFAULT_PEER
from zlb.core.errors import EndpointInUse
from zlb.peer.run_peer import PeerOptions


def test_a_peer_that_loses_the_race_takes_a_later_port_and_does_not_dial_the_winner() -> None:
    with socket.create_server(("127.0.0.1", 0)) as winner:
        taken, tried = f"tcp://127.0.0.1:{winner.getsockname()[1]}", []

        def run(options: PeerOptions) -> None:
            tried.append(options)
            if options.listen == taken:
                raise EndpointInUse("in use", taken)

        run_at_free_port(PeerOptions(taken), run)
    assert len(tried) == 2 and tried[1].listen != taken and not tried[1].peers


def test_another_endpoint_that_is_in_use_is_reported_at_once() -> None:
    tried = []

    def run(options: PeerOptions) -> None:
        tried.append(options)
        raise EndpointInUse("in use", "tcp://127.0.0.1:9")

    with pytest.raises(EndpointInUse):
        run_at_free_port(PeerOptions(DEFAULT_PEER), run)
    assert len(tried) == 1
