"""Frees the slots of a submitter that was killed.

Peers cannot tell a dead submitter from a suspended or disconnected one, so they keep its calls for minutes. This small
process waits for the submitter's end. If that was abrupt, it greets the peers under the same name and says goodbye.
"""

import os
import sys

TYPE_CHECKING = False  # the process imports as little as possible until it is needed
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


def start_watchdog(name: str, state_dir: str, endpoints: Sequence[str]) -> Callable[[bool], None]:
    """Start the process, and return a function that dismisses it.

    Pass that True if a peer has missed the goodbye. The process then tries again, as the link may be about to return.
    """
    import threading
    from contextlib import suppress
    from subprocess import DEVNULL, PIPE

    from zlb.drivers.system.process_trees import start_detached

    process = start_detached(
        [sys.executable, "-P", "-m", __name__, name, state_dir, *endpoints],
        stdin=PIPE,
        stdout=DEVNULL,
        stderr=DEVNULL,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
    )

    def dismiss(is_needed: bool) -> None:
        if not is_needed:
            with process:
                process.kill()
            return
        assert process.stdin is not None
        with suppress(OSError), process.stdin:  # somebody has killed it
            process.stdin.write(b"\n")
        with suppress(RuntimeError):  # this program is exiting, so the system reaps it
            threading.Thread(target=process.wait, name="zlb-reaper", daemon=True).start()

    return dismiss


def _say_goodbye(name: str, state_dir: str, *addresses: str) -> None:
    from pathlib import Path

    from zlb.calls.runners.farewell import say_goodbye
    from zlb.calls.runners.run_records import list_dead_runs

    record = next((run for run in list_dead_runs(Path(state_dir)) if run.path.name == name), None)
    if record:  # it finds the peers even if those at `addresses` have stopped too
        record.end_on_peers(Path(state_dir))
    else:
        say_goodbye(name, Path(state_dir), addresses, {})


if __name__ == "__main__":
    os.read(0, 1)
    _say_goodbye(*sys.argv[1:])
