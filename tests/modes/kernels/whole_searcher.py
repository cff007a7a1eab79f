"""A user who plays the searches of `whole_searches.py`. No peer or worker can see the kernel's file."""

import json
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

import psutil

from tests.compat.releases import PREVIOUS
from tests.modes.engines.clusters import CLUSTERS
from tests.modes.grids import Machine, Server, Shape, join_grid, make_desk
from tests.modes.installation import Unavailable
from tests.modes.kernels.whole_searches import (
    ENDLESS,
    ODD_MACHINE,
    RANKED,
    SLOW_BEGINS,
    Expected,
    WholeSearch,
)
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Process, Stuck, Terminal
from tests.modes.trial import Verdict

PEER_KINDS = {"local": "", "peers": "far", "dask": "dask", "ray": "ray"}
NEVER_SAID = "Traceback", "banned", "failed a check", "invalid result", "on this machine", "on one core"
EXHAUSTED, FAILED = 3, 6
ENDLESS_CODES = {"endless": 4, "endless, Ctrl-C": 130}


class WholeSearcher:
    """Plays searches. The servers of an undisturbed one are kept for the next, if that needs the same."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._open_grid: list[Server] = []
        """A hub that does not run the laptop's functions, and a volunteer that does, in its sandbox."""
        self._script: list[str] = []
        """The commands that have started those."""

    def try_search(self, search: WholeSearch) -> Verdict:
        lab = self.lab
        try:
            self._begin(search)
            differences = list(self._search_endlessly(search))
            ended = self._search(search)
            differences += [*_judge(search, ended), *self._search_unasked(search)]
        except Stuck as error:
            differences = [Difference("progress", "an end", str(error), said=str(error))]
        remark = ", ".join(filter(None, (f"whole searches: {search.place}", search.candidates, search.fault)))
        verdict = Verdict(differences, script=lab.make_script(), remark=remark)
        lab.end(is_tidy=not differences and search.fault != "old peer")
        if differences:
            self.stop()
        return verdict

    def stop(self) -> None:
        while self._open_grid:
            self._open_grid.pop().kill()

    def _begin(self, search: WholeSearch) -> None:
        lab = self.lab
        if search.place != "volunteers":
            self.stop()
            lab.begin(PEER_KINDS[search.place], Shape(peers=2))
            if search.fault == "old peer":
                lab.peers[-1].release = PREVIOUS
                lab.peers[-1].start()
        elif not self._open_grid:
            self._start_open_grid()
        else:
            lab.script = list(self._script)
            for path in lab.project.glob("*.*"):
                path.unlink()
        for name, text in search.files.items():
            lab.write(lab.project / name, text)

    def _search(self, search: WholeSearch) -> Process:
        lab = self.lab
        cluster = lab.grid if search.place in CLUSTERS else None
        is_endless = search.is_endless and search.client != "command"
        words = search.make_command(cluster.address if cluster else "", is_endless)
        terminal = Terminal(lab.project, cluster.variables if cluster else {})
        if search.fault == "resumed":
            lab.run(words, terminal)
            self._lose_progress()
        process = lab.start(words, terminal)
        if search.fault == "peer killed":
            victim = lab.peers[-1]
            lab.wait_until(lambda: _has_begun(victim) or process.has_ended(), "the start of the search")
            victim.kill()
        if is_endless:
            self._interrupt_if_due(search, process)
        lab.wait(process, "the search")
        return process

    def _search_endlessly(self, search: WholeSearch) -> Iterator[Difference]:
        """Run the command that meets the endless integer. A program does that within its one run."""
        if not search.is_endless or search.client != "command":
            return
        lab = self.lab
        process = lab.start(search.make_command("", is_endless=True), Terminal(lab.project, {}))
        self._interrupt_if_due(search, process)
        lab.wait(process, "the endless search")
        code = ENDLESS_CODES[search.fault]
        if process.code != code or "Traceback" in process.stderr:
            yield Difference("exit code of the endless search", code, process.code, said=process.stderr)

    def _interrupt_if_due(self, search: WholeSearch, process: Process) -> None:
        if search.fault == "endless, Ctrl-C":
            self.lab.wait_until(
                lambda: f"n = {ENDLESS} " in process.stderr, "the name of the endless integer"
            )
            process.interrupt()

    def _search_unasked(self, search: WholeSearch) -> Iterator[Difference]:
        """Without the option, no volunteer may take part."""
        if (search.place, search.client) != ("volunteers", "command"):
            return
        plain = replace(search, place="peers", is_verified=False, fault="")
        ended = self.lab.run(plain.make_command(""), Terminal(self.lab.project, {}))
        if '"volunteer' in ended.stdout or "on this machine" not in ended.stderr:
            yield Difference("machines", "the laptop", ended.stdout, said=ended.stderr)

    def _lose_progress(self) -> None:
        """Leave the checkpoints as a crash could have: these searches are too short to interrupt."""
        self.lab.note("# Each checkpoint keeps only the middle third of each finished range, and its hits.")
        for path in self.lab.project.glob("*.checkpoint"):
            content = json.loads(path.read_text())
            done = [range(int(start), int(stop)) for start, stop in content["done"]]
            kept = [span[len(span) // 3 : 2 * len(span) // 3] for span in done]
            content["done"] = [[str(span.start), str(span.stop)] for span in kept if span]
            content["hits"] = [hit for hit in content["hits"] if any(int(hit[0]) in span for span in kept)]
            path.write_text(json.dumps(content))

    def _start_open_grid(self) -> None:
        lab = self.lab
        if not lab.has_namespaces:
            raise Unavailable("volunteers need namespaces")
        lab.begin("")
        desk, guest = make_desk(lab, "hub", 5), make_desk(lab, "volunteer", 6)
        hub = Server(lab, desk, ["--slots=1", f"--listen=tcp://{desk.address}:7401"])
        self._open_grid.append(hub)
        hub.start("grid create")
        join_grid(lab, desk, Machine("laptop", lab.home), "--role=submitter")
        join_grid(lab, desk, guest, "--volunteer")
        # The installation consists of links to the packages of this one.
        readable = [f"--allow-read={path}" for path in (sysconfig.get_path("purelib"), sys.base_prefix)]
        self._open_grid.append(Server(lab, guest, ["--slots=1", "--sandbox", *readable]))
        self._open_grid[-1].start(PATH=f"{lab.root}/zlb-/bin:/usr/bin:/bin:/usr/sbin:/sbin")
        hub.await_sign("volunteer joined")
        self._script = list(lab.script)


def _has_begun(server: Server) -> bool:
    """Return whether a process of that machine has got a slice."""
    own = server.list_own_processes()[-1]
    workers = [own] if "dask" in " ".join(server.options) else own.children(recursive=True)
    for worker in workers:
        with suppress(psutil.NoSuchProcess):
            if any("llvmlite" in mapping.path for mapping in worker.memory_maps()):
                return True
    return False


def _read_events(ended: Process) -> tuple[list[dict], list[str]]:
    """Return the objects on stdout, and its other lines."""
    lines = ended.stdout.splitlines()
    events = [json.loads(line) for line in lines if line.startswith("{")]
    return events, [line for line in lines if not line.startswith("{")]


def is_ranking(until: str, reported: list[tuple], true_hits: list[tuple]) -> bool:
    """Digests of one length compare as their results do."""
    records = []
    for n, digest in true_hits:
        if not records or digest > records[-1][1]:
            records.append((n, digest))
    if until == "records":
        return reported == records
    ranks = [(digest, -n) for n, digest in reported]
    return ranks == sorted(set(ranks)) and set(reported) <= set(true_hits) and reported[-1:] == records[-1:]


def judge_hits(expected: Expected, until: str, is_command: bool, ended: Process) -> Iterator[Difference]:
    said = ended.stderr
    events, other_lines = _read_events(ended)
    if other_lines:
        yield Difference("stdout", "only JSON", other_lines, said=said)
    reported = [(int(event["n"]), event["digest"]) for event in events if event["event"] == "hit"]
    hits = sorted(reported)
    true_hits = sorted(expected.hits.items())
    code = 0
    if expected.failing:
        code = FAILED
        named = {int(n) for n in re.findall(r"with n = (\d+)", said)}
        if candidates := expected.candidates:
            named = {n for n in expected.numbers if f"with {candidates.name(n)})" in said}
        if not named <= expected.failing or not (named or "returned" in said):
            yield Difference("the failing integer", sorted(expected.failing), sorted(named), said=said)
    elif until != "all" and not true_hits and is_command:
        code = EXHAUSTED
    if ended.code != code:
        yield Difference("exit code", code, ended.code, said=said)
    if expected.failing:
        are_right = set(hits) <= set(true_hits)
    elif until in RANKED:
        are_right = is_ranking(until, reported, true_hits)
    elif until == "first":
        are_right = set(hits) <= set(true_hits) and len(hits) == len(true_hits[:1])
    else:
        are_right = hits == (true_hits[:1] if until == "lowest" else true_hits)
    if not are_right:
        yield Difference("hits", true_hits, hits, said=said)
    elif candidates := expected.candidates:
        texts = {int(event["n"]): event.get("text") for event in events if event["event"] == "hit"}
        if texts != (true_texts := {n: candidates.spell(n) for n in texts}):
            yield Difference("the candidates of the hits", true_texts, texts, said=said)


def _judge(search: WholeSearch, ended: Process) -> Iterator[Difference]:
    yield from judge_hits(search.expected, search.until, search.client == "command", ended)
    said = ended.stderr
    events, _ = _read_events(ended)
    for words in NEVER_SAID:
        if words in said:
            yield Difference("messages", "", words, said=said)
    if search.fault in ("machine raises", "slow start"):
        blamed = re.findall(r"(desk\d)\S* (?:gets no more|is slow to start)", said)
        searches = 1 if search.client == "command" else len(search.expected.spans)
        if set(blamed) - {ODD_MACHINE} or len(blamed) > searches:
            yield Difference("blamed machines", f"{ODD_MACHINE}, once in a search", blamed, said=said)
    if search.is_slow and not search.expected.failing and said.count(SLOW_BEGINS) != 1:
        yield Difference("starts of the slow integer", 1, said.count(SLOW_BEGINS), said=said)
    credited = [row["peer"] for event in events for row in event.get("credit", ())]
    machine = {"peers": "desk", "volunteers": "volunteer"}.get(search.place, "")
    if not search.verify and not all(peer.startswith(machine) for peer in credited):
        yield Difference("machines", machine, credited, said=said)
