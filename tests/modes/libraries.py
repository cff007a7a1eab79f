"""Other people's code as work: the examples in the docstrings of installed libraries, run as calls."""

import json
from importlib.util import find_spec
from random import Random

from tests.modes.installation import Unavailable
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Terminal

MODULES = {
    "statistics": "statistics fractions difflib _pydecimal collections json enum ipaddress typing pickletools",
    "numpy": "numpy numpy.ma numpy.linalg numpy.polynomial.polynomial numpy.strings numpy.lib.recfunctions",
    "scipy": "scipy.special scipy.linalg scipy.sparse scipy.optimize scipy.spatial scipy.signal scipy.ndimage",
    "pandas": "pandas pandas pandas.arrays pandas.api.types pandas.tseries.offsets",
    "sympy": "sympy sympy.core.expr sympy.matrices sympy.geometry sympy.combinatorics",
    "sklearn": "sklearn.preprocessing sklearn.metrics sklearn.linear_model sklearn.feature_extraction.text",
}
"""For each library, the modules whose examples are drawn."""
PROGRAM = "import library_examples; library_examples.main()"


def draw_module(seed: int) -> str:
    rng = Random(seed)
    return rng.choice(MODULES[rng.choice(list(MODULES))].split())


def run_examples(lab: Lab, seed: int, peer_kind: str) -> tuple[int, list[Difference]]:
    """Return the number of statements that have run, and the differences."""
    module = draw_module(seed)
    library = module.partition(".")[0]
    if find_spec(library) is None:
        raise Unavailable(f"{library} is not installed")
    if not lab.has_namespaces:
        raise Unavailable("other people's code runs only in namespaces")
    lab.begin(peer_kind)
    workers = [] if peer_kind else ["1"]
    terminal = Terminal(lab.project, {"PYTHONHASHSEED": "0"})  # as on the peers, so that sets have one order
    process = lab.run(["python", "-c", PROGRAM, module, str(seed), *workers], terminal)
    if process.code:
        return 0, [Difference("exit code", 0, process.code, said=process.stderr)]
    *lines, count = process.stdout.splitlines()
    return int(count), [Difference("result", **json.loads(line)) for line in lines]
