"""Checks that a scikit-learn grid search on a bad day gives the same scores as on one machine.

The submitter and two peers are each behind NAT, 100 ms apart, and meet at a relay that runs no functions. The peers
lack scikit-learn and install it from a directory of wheels. Once both compute, one is killed and the submitter is
suspended. Exits with 1 if the search fails or its scores differ.

    python -m pip download --dest wheels scikit-learn --constraint <(python -m pip freeze --exclude-editable)
    python bench/sklearn_search.py wheels
"""

import signal
import subprocess
import sys
import sysconfig
import threading
import time
import venv
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from support import common  # noqa: F401 - puts this checkout on the path
from uv import find_uv_bin

from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from tests.support.wheels import configure_uv
from zlb.drivers.extras import describe_missing

PORT = 7401
PEERS = "survivor", "victim"
HIDDEN = "sklearn", "scikit_learn", "scipy", "joblib", "threadpoolctl"
DEADLINE_S = 300
SEARCH = """
import threading
from os import environ

from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

import zlb

def score(model, X, y):
    if "PEER_NAME" in environ:
        time.sleep(0.3)  # so that the faults hit the middle of the search
        print("fitted on", environ["PEER_NAME"], flush=True)
    return model.score(X, y)

def search():
    candidates = {"C": [0.3, 1, 3, 10], "gamma": [1e-4, 3e-4, 1e-3]}
    fitted = GridSearchCV(SVC(), candidates, scoring=score, error_score="raise").fit(*load_digits(return_X_y=True))
    return fitted.best_params_, list(fitted.cv_results_["mean_test_score"])

with zlb.Grid(requirements="auto") as grid, grid.joblib():
    remote = search()
print("best parameters:", remote[0], flush=True)
assert remote == search(), "the local scores differ"
"""


def make_python_without_sklearn(directory: Path) -> str:
    venv.create(directory, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if not path.name.startswith(HIDDEN):
            (packages / path.name).symlink_to(path)
    (directory / "bin" / "uv").symlink_to(find_uv_bin())
    python = str(directory / "bin" / "python")
    subprocess.run(
        [python, "-c", "import importlib.util as u; assert not u.find_spec('sklearn')"], check=True
    )
    return python


def start_grid(stack: ExitStack, wheels: Path) -> dict[str, subprocess.Popen[str]]:
    folder = Path(stack.enter_context(TemporaryDirectory()))
    machines = GridMachines(stack.enter_context(Internet()), folder)
    members = {"relay": machines.add("relay")}
    for name in (*PEERS, "submitter"):
        members[name] = machines.add(name, peers=(members["relay"].endpoint(PORT),), nat=True, rtt_ms=50)
    peer = make_python_without_sklearn(folder / "python"), "-m", "zlb", "peer", "--slots", "1"
    commands = {
        "relay": (*peer, "--listen", f"tcp://*:{PORT}"),
        **dict.fromkeys(PEERS, (*peer, "--functions-from", members["submitter"].fingerprint)),
        "submitter": (sys.executable, "-c", SEARCH),
    }
    processes = {}
    for name, machine in members.items():
        variables = machine.environment | configure_uv(wheels, folder / f"{name}-cache")
        process = processes[name] = subprocess.Popen(
            machine.host.command(*commands[name]),
            env=variables | ({"PEER_NAME": name} if name in PEERS else {}),
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        if name != "submitter" and not any("listening" in line for line in process.stdout or ()):
            raise click.ClickException(f"the {name} did not start")
    return processes


@click.command(help=__doc__)
@click.argument("wheels", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path))
@click.option(
    "--suspend", default=60.0, show_default=True, help="Seconds for which the submitter is stopped."
)
def main(wheels: Path, suspend: float) -> None:
    if find_spec("sklearn") is None:
        raise click.ClickException(describe_missing("test-engines", "sklearn"))
    if reason := explain_unavailable():
        raise click.ClickException(reason)
    with ExitStack() as stack:
        processes = start_grid(stack, wheels)
        submitter, began, fits = processes["submitter"], time.monotonic(), dict.fromkeys(PEERS, 0)
        deadline = threading.Timer(DEADLINE_S + suspend, submitter.kill)
        deadline.start()
        stack.callback(deadline.cancel)

        def log(text: str) -> None:
            click.echo(f"{time.monotonic() - began:6.1f} s  {text.rstrip()}")

        for line in submitter.stdout or ():
            if not line.startswith("fitted on "):
                log(line)
                continue
            fits[name := line.split()[-1]] += 1
            if fits[name] == 1 and all(fits.values()):
                log(f"both peers compute; killing one, and suspending the submitter for {suspend:g} s")
                processes["victim"].kill()
                submitter.send_signal(signal.SIGSTOP)
                time.sleep(suspend)
                submitter.send_signal(signal.SIGCONT)
        if submitter.wait() or not all(fits.values()):
            raise click.ClickException(f"the search exited with {submitter.returncode}; fits: {fits}")
        log(f"the scores equal the local ones; fits: {fits}")


if __name__ == "__main__":
    main()
