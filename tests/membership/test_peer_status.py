"""A node that is slow to answer is not taken for absent."""

import socket

from zlb.membership import peer_status
from zlb.nodes.peer_survey import PeerSeen


def test_only_open_ports_get_a_longer_second_attempt(tmp_path, monkeypatch):
    asked = []

    def ask(wanted, state_dir, only_who, patience_ns):
        asked.append(list(wanted))
        is_long = patience_ns == peer_status.SLOW_PATIENCE_NS
        return [PeerSeen(one, "slow", 1, publishes=False) for one in wanted if is_long]

    monkeypatch.setattr(peer_status, "_ask", ask)
    monkeypatch.setattr(peer_status, "PATIENCE_NS", 60 * 10**9)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        up, down = (f"tcp://127.0.0.1:{end.getsockname()[1]}" for end in (listener, closed))
        assert [one.endpoint for one in peer_status.survey([down, up], tmp_path)] == [up]
        assert peer_status.survey([down], tmp_path) == []
    assert asked == [[down, up], [up], [down]]
