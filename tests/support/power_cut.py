"""Ends a process and all that it has started, as the loss of its machine would."""

from contextlib import suppress

import psutil

from tests.support.waiting import is_alive, wait_until


def cut_power(pid: int) -> None:
    """Return once none of them can write any more.

    SIGKILL alone leaves the children time to act: a runner stores its last results, and a watchdog tells the peers.
    """
    parent = psutil.Process(pid)
    parent.suspend()  # so that it replaces no child
    wait_until(lambda: parent.status() in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE))
    victims = *parent.children(recursive=True), parent
    for victim in victims:
        with suppress(psutil.NoSuchProcess):  # it has ended by itself
            victim.kill()
    wait_until(lambda: not any(is_alive(victim.pid) for victim in victims))
