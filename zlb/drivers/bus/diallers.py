"""Finds the account behind each TCP connection that a listener without keys has accepted.

libzmq's question about a handshake (see `handshakes`) does not say which connection it means. A message names its
descriptor, but by the time that it is read, a later connection may have that number. So before each answer, all new
connections are looked up, and the answer is numbered. A message is a trusted account's if all connections with its
descriptor have been so since its answer.
"""

import zmq

from zlb.drivers.bus.probation import MONITOR_EVENT, Accepted, find_accepted, watch_accepted
from zlb.drivers.system import accounts


class Diallers:
    """The accounts that have dialled one TCP `listener`. Create it before binding that, and poll `socket`."""

    def __init__(self, listener: zmq.Socket[bytes]) -> None:
        self._listener = listener
        self.socket = watch_accepted(listener)
        self._new: set[int] = set()
        """The descriptors whose connections have not been looked up."""
        self._trusted_since: dict[int, int] = {}
        """By descriptor, the number of the first answer from which on only trusted accounts have had it."""

    def on_accepted(self) -> None:
        """Note the connections that the monitor has reported."""
        while self.socket.poll(0):
            _, descriptor = MONITOR_EVENT.unpack(self.socket.recv_multipart()[0])
            self._new.add(descriptor)

    def look_up(self, answer: int) -> list[tuple[Accepted, str]]:
        """Call this before the answer of that number. Return the new connections of others, with their accounts."""
        self.on_accepted()
        port = self._listener.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2]
        others = []
        while self._new:
            connection = find_accepted(self._new.pop())
            if connection is None or str(connection.local[1]) != port:
                continue  # It has closed before its handshake, so it has brought no message.
            account = accounts.find_dialler_account(connection.remote, connection.local)
            if accounts.is_trusted_account(account):
                self._trusted_since.setdefault(connection.descriptor, answer)
            else:
                self._trusted_since.pop(connection.descriptor, None)
                others.append((connection, account))
        return others

    def is_trusted(self, descriptor: int, answer: int) -> bool:
        """Return whether a trusted account has made the connection with that descriptor and answer."""
        return descriptor in self._trusted_since and self._trusted_since[descriptor] <= answer

    def close(self) -> None:
        """Call this before closing the listener."""
        if not self._listener.closed:
            self._listener.monitor(None, 0)
        self.socket.close()
