"""Generated programs that keep state in the modules of one Dask worker, and their comparison with plain Python.

Where `docs/guides/upgrading.md` lists a conflict, a result may differ, but zlb must then name the variable.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from tests.compat.releases import RELEASE_0_9
from tests.modes.choices import choice, draw_changes, flag, list_changes, list_resets
from tests.modes.grids import Shape
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Stuck, Terminal
from tests.modes.trial import Verdict

TABLES = {
    "dict": ("{}", "TABLE[key] = True", "TABLE"),
    "set": ("set()", "TABLE.add(key)", "TABLE"),
    "list": ("[]", "TABLE.append(key)", "TABLE"),
    "object": ("types.SimpleNamespace()", "setattr(TABLE, key, True)", "vars(TABLE)"),
    "nested": ("{'rows': []}", "TABLE['rows'].append(key)", "TABLE['rows']"),
}
"""How each is created, extended and read."""
GUARDS = {
    "none": "def load():\n    add('loaded')",
    "cache": "@functools.cache\ndef load():\n    add('loaded')",
    "flag": "def load():\n    global is_loaded\n    if not is_loaded:\n        add('loaded')\n    is_loaded = True",
}
MODEL = """\
import functools, types
TABLE = {0}
is_loaded = False
def renew():
    global TABLE
    TABLE = {0}
    add('first')
def add(key):
    {1}
def peek():
    return sorted(set({2}))
{guard}
def read():
    load()
    return peek()
def consume():
    import distributed
    distributed.Event("began").set()
    return distributed.Queue("queue").get()
def produce():
    import distributed
    distributed.Queue("queue").put("met")
"""
REPORT = """\
import model
def read():
    return model.read()
def peek():
    return model.peek()
"""
PLAIN_START = """\
import model, report
call = on_workers = lambda function, *arguments: function(*arguments)
def meet(meanwhile):
    meanwhile()
    return "met"
"""
GRID_START = """\
import concurrent.futures, sys, distributed, zlb, model, report
client = distributed.Client(sys.argv[1].removeprefix("dask:"))
grid = zlb.Grid(engine={engine})
def call(function):
    return grid.submit(function).result()
def on_workers(*task):
    return client.run(*task).popitem()[1]
def meet(meanwhile):
    consumer = grid.submit(model.consume)
    distributed.Event("began").wait()
    meanwhile()
    producer = grid.submit(model.produce)
    if not concurrent.futures.wait([consumer], 10).done:
        print("{stuck}", file=sys.stderr, flush=True)
        distributed.Queue("queue").put("stuck")
    producer.result()
    return consumer.result()
"""
STUCK = "the user gives up"
"""What zlb says after this line comes too late."""
STEPS = {
    "nothing": "",
    "program adds": "model.add('later')",
    "program resets": "model.renew()\nprint(call(report.peek))",
    "Client.run adds": "on_workers(model.add, 'later')",
    "Client.run reads": "print(on_workers(model.peek))",
    "equal calls meet": "print(meet(lambda: None))",
    "unequal calls meet": "print(meet(lambda: setattr(model, 'UNREAD', 1)))",
}


@dataclass(frozen=True)
class StatefulProgram:
    """Two calls that load a module's table lazily, with a step between them."""

    table: str = choice(*TABLES, rate=0.8)
    guard: str = choice(*GUARDS, rate=0.8)
    sets_table: bool = flag(0.7)
    """The program adds an entry before its first call."""
    step: str = choice(*STEPS, rate=0.7)
    second_module: str = choice("model", "report", rate=0.6)
    second_run: str = choice("", "unchanged", "after an edit", rate=0.6)
    engine: str = choice("client", "sys.argv[1]", "client.get_executor()", rate=0.5)

    servers = "shared-dask-in-place", 1, 2

    def is_valid(self) -> bool:
        """A second run would rightly find what the first one's `Client.run` has added. Queues outlast a run too."""
        if self.step == "program resets":  # other resets to an equal value are a documented limit
            return self.sets_table and (self.guard == "none" or not self.second_run)
        return not self.second_run or self.step in ("nothing", "program adds", "Client.run reads")

    def list_simplifications(self) -> Iterator[Callable[["StatefulProgram"], "StatefulProgram"]]:
        for name, simplest in list_resets(self).items():
            yield partial(replace, **{name: simplest})

    def to_json(self) -> str:
        return json.dumps({"state": list_changes(self)})

    @classmethod
    def from_json(cls, text: str) -> "StatefulProgram":
        return cls(**json.loads(text)["state"])

    def name_conflict(self, is_second_run: bool) -> str:
        """Return the variable that zlb must name if the result differs; nothing if it must not differ."""
        if self.step == "unequal calls meet":
            return "model.UNREAD"
        if self.step == "program resets":
            return ""
        uses_other_tasks = self.step.startswith("Client.run")
        is_edited = is_second_run and self.second_run == "after an edit"
        if self.step == "program adds" or (uses_other_tasks and is_edited):
            return "model.TABLE"
        if self.sets_table and (uses_other_tasks or is_second_run or self.second_module == "report"):
            return "model.TABLE"
        return ""

    def list_files(self) -> dict[str, str]:
        lines = ["model.add('first')"] * self.sets_table
        lines += "print(call(model.read))", STEPS[self.step], f"print(call({self.second_module}.read))\n"
        body = "\n".join(lines)
        return {
            "model.py": MODEL.format(*TABLES[self.table], guard=GUARDS[self.guard]),
            "report.py": REPORT,
            "plain.py": PLAIN_START + body,
            "main.py": GRID_START.format(engine=self.engine, stuck=STUCK) + body + "grid.shutdown()\n",
        }


def draw_stateful_program(seed: int, without=()) -> StatefulProgram:
    program = StatefulProgram()
    for change in draw_changes(StatefulProgram, seed, without):
        if replace(program, **change).is_valid():
            program = replace(program, **change)
    return program


def try_stateful_program(lab: Lab, program: StatefulProgram, release: str = "") -> Verdict:
    """A run that was right in `release` must be right now. Only against 0.9.0 do the conflicts excuse it."""
    try:
        wrong_then = _play(lab, program, release) if release else {}
        wrong = _play(lab, program, "")
    except Stuck as error:
        return Verdict([Difference("progress", "an end", str(error))], script=lab.make_script())
    differences = []
    for number, difference in wrong.items():
        variable = program.name_conflict(is_second_run=number == 2)
        is_named = variable and variable in difference.said.partition(STUCK)[0]
        has_regressed = release not in ("", RELEASE_0_9) and number not in wrong_then
        if has_regressed or not is_named or difference.aspect != "stdout":
            differences.append(difference)
    remarks = ["zlb has named the variable of a conflict (docs/guides/upgrading.md)"] * bool(wrong)
    remarks += [f"wrong in release {release}"] * bool(wrong_then)
    return Verdict(differences, script=lab.make_script(), remark="; ".join(remarks))


def _play(lab: Lab, program: StatefulProgram, release: str) -> dict[int, Difference]:
    """Return how runs differ from plain Python, by their numbers."""
    kind, *shape = program.servers
    files = program.list_files()
    wrong = {}
    try:
        lab.begin(kind, Shape(*shape), release)
        terminal = Terminal(lab.project, {})
        for name, text in files.items():
            lab.write(lab.project / name, text)
        expected = lab.run(["python", "plain.py"], terminal).stdout
        for number in (1, 2) if program.second_run else (1,):
            if number == 2 and program.second_run == "after an edit":
                lab.write(lab.project / "model.py", files["model.py"] + "def unused():\n    pass\n")
            ended = lab.run(["python", "main.py", lab.grid.address], terminal)
            if ended.code:
                wrong[number] = Difference("exit code", 0, ended.code, "", number, ended.stderr)
            elif ended.stdout != expected:
                wrong[number] = Difference("stdout", expected, ended.stdout, "", number, ended.stderr)
    finally:
        lab.end(is_tidy=False)
    return wrong
