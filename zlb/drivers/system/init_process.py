"""Does the duties of process 1 in a container.

Process 1 inherits every orphan, such as a command's background job, which stays a zombie until it is waited for. A peer
cannot wait for any child itself, because that would take the exit status of its own workers. So it continues in a
child, and process 1 only reaps and passes signals on.
"""

import os
import signal
import sys


def leave_process_one() -> None:
    """If this is process 1, return in a child of it. Call this before any thread is started."""
    if sys.platform != "linux" or os.getpid() != 1:
        return
    awaited = {signal.SIGCHLD, signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1}
    former = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    child = os.fork()
    if not child:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
        return
    while True:
        if (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            os.kill(child, number)
        while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG):
            if ended.si_pid == child:
                os._exit(ended.si_status if ended.si_code == os.CLD_EXITED else 128 + ended.si_status)
