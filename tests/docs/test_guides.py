"""Runs README.md, the guides and the pages of rules as printed.

Each page is one shell session, in an empty home directory with only a loopback network. README is typed twice in its
session. The tutorial shares one with the guides to searches, trackers and mining.

    sh                                  Each line is a command that must succeed.
    console                             Lines after `$ ` are commands. Each other line must occur in the output, with
                                        `…` as a wildcard.
    python                              Runs as its own script. A comment after `print(…)` is expected output.
    one of DATA_LANGUAGES               Not run.
    trailing &                          Starts a server for the rest of the session, and waits for its first output.
                                        README must also work when pasted, so its servers start late and unawaited.
    trailing # terminal N               All but the highest-numbered terminal are servers until the next such block.
    <!-- not run: REASON -->            On the line before a block: skips the block.
    <!-- test with: :1Gi => :2Mi -->    Shortens a `--range`. Any other substitution is refused.
    <!-- file: NAME -->                 Saves the block under that name instead of running it.
    <!-- needs: PROGRAM -->             Skips the page if the program is missing.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import bitcoind
from tests.support.namespaces import ISOLATED
from tests.support.skips import require_command
from zlb.core.range_syntax import parse_range

PATH = f"{os.environ['PATH']}:{bitcoind.CACHE}"
ROOT = Path(__file__).resolve().parents[2]
RULE_NAMES = "calls", "checkpoints", "file-server", "inputs", "outputs", "run"
RULES = [ROOT / f"docs/reference/{name}.md" for name in RULE_NAMES]
README = ROOT / "README.md"
TRACKERS = ROOT / "docs/guides/trackers.md"
FIRST_GUIDES = [ROOT / f"docs/guides/{name}.md" for name in ("tutorial", "search", "trackers", "mining")]
OTHER_PAGES = [*sorted(set(ROOT.glob("docs/guides/**/*.md")) - set(FIRST_GUIDES)), *RULES]
SYSTEM_ROW = re.compile(r"^\| \*\*(\w+)\*\* \|.*\| `(.*)` \|.*$", re.MULTILINE)
SHOWN_BY_SYSTEM = {
    "Grid": "828028…",
    "Balancer": "…600 of 600 answers are correct…",
    "Feeds": "…level 3…",
    "Files": "…hello, world…",
    "Gateways": "…B serves on…",
}
BLOCK = re.compile(r"^(?:<!-- ([^\n]*) -->\n)?```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
DATA_LANGUAGES = {"text", "json", "ini", "toml", "yaml", "html", "nginx"}
TERMINAL = re.compile(r" +# terminal (\d)$", re.MULTILINE)
BACKGROUND = re.compile(r" &( +#.*)?$")
SELF_CONTAINED = re.compile(r"examples/|zlb (demo|feed demo|sim)")
"""Commands that leave nothing in the home directory, as their own tests check."""
TIMEOUT_S = 240
README_TIMEOUT_S = 900

PRELUDE = """
set -e -o pipefail
ip link set lo up
await_output() { until [ -s "$1" ]; do kill -0 $!; sleep 0.05; done; }
"""
CHECK_SERVERS = "for pid in $servers $terminals; do kill -0 $pid 2>/dev/null || wait $pid; done"
AWAIT_SERVERS = "for pid in $servers; do wait $pid; done; servers="
CLOSE_TERMINALS = 'if [ "$terminals" ]; then kill $terminals; wait $terminals; terminals=; fi'


class Step(NamedTuple):
    command: str
    expected: list[str]
    group: str = ""
    """For a background command, the shell variable that collects its process id."""


def parse_page(text: str) -> Iterator[Step]:
    assert not re.search(r"^ +```", text, re.MULTILINE), "an indented block would not be run"
    for marker, language, printed in BLOCK.findall(text):
        kind, _, argument = marker.partition(": ")
        assert not marker or (kind in {"not run", "test with", "needs", "file"} and argument), (
            f"bad marker: {marker}"
        )
        if kind == "not run" or language in DATA_LANGUAGES:
            continue
        if kind == "needs" and not shutil.which(argument, path=PATH):
            pytest.skip(f"needs {argument}")
        code = shorten_range(printed, argument) if kind == "test with" else printed
        if kind == "file":
            yield Step(f"printf %s {shlex.quote(code)} > {shlex.quote(argument)}", [])
        elif language == "python":
            command = f"printf %s {shlex.quote(code)} > example.py; python3 example.py"
            yield Step(command, re.findall(r"print\(.*\)  # (.*)", code))
        else:
            assert language in {"sh", "console"}, f"unknown language {language!r} of block:\n{code}"
            yield from parse_shell(code, "$ " if language == "console" else "")


def shorten_range(code: str, replacement: str) -> str:
    """Any other hidden change could make a command work that fails for the reader."""
    sizes = re.fullmatch(r"(:\w+) => (:\w+)", replacement)
    assert sizes, f"a test may only shorten a range, not replace {replacement}"
    old, new = sizes.groups()
    assert parse_range(new)[1] < parse_range(old)[1], f"a test may only shorten a range: {replacement}"
    shortened, count = re.subn(rf"--range {old}(?!\S)", f"--range {new}", code)
    assert count, f"the block does not contain --range {old}"
    return shortened


def parse_shell(code: str, prompt: str) -> list[Step]:
    last_terminal = max(TERMINAL.findall(code), default="")
    steps: list[Step] = []
    for line in filter(None, code.replace("\\\n", "").splitlines()):
        command = line.removeprefix(prompt)
        if not line.startswith(prompt):
            steps[-1].expected.append(line)
        elif BACKGROUND.search(command):
            steps.append(Step(BACKGROUND.sub("", command), [], "servers"))
        elif (terminal := TERMINAL.search(command)) and terminal[1] != last_terminal:
            steps.append(Step(TERMINAL.sub("", command), [], "terminals"))
        else:
            steps.append(Step(command, []))
    return [Step(CLOSE_TERMINALS, []), *steps] if last_terminal else steps


def make_clone(home: Path) -> dict[str, str]:
    """Imitate a clone whose commands run the code under test, and return its environment."""
    (home / "bin").mkdir()
    for launcher in ROOT.glob("bin/zlb*"):
        program = home / "bin" / launcher.name
        program.write_text(f'#!/bin/sh\n_ZLB_PROGRAM="$0" exec "{sys.executable}" -P -m zlb "$@"\n')
        program.chmod(0o755)
    for name in ("python", "python3"):  # or each detached project would store all packages of the tests
        program = home / "bin" / name
        program.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
        program.chmod(0o755)
    shutil.copytree(ROOT / "examples", home / "examples")
    return {
        "HOME": str(home),
        "ZLB_STORE_DIR": str(home / ".cache/zlb"),
        "PATH": f"{home}/bin:{Path(sys.executable).parent}:{PATH}",
        "PYTHONUNBUFFERED": "1",
        "ZLB_NICE": "0",  # or the peers would starve beside other tests
        "ZLB_KERNEL_DIR": os.environ["ZLB_KERNEL_DIR"],
    }


def run_page(text: str, home: Path) -> None:
    run_steps(list(parse_page(text)), home)


def run_steps(steps: list[Step], home: Path, timeout_s: int = TIMEOUT_S, *, is_pasted: bool = False) -> None:
    """Type or paste them into one shell, and check their exit codes and their output."""
    require_command(*ISOLATED, "ip", "link", "set", "lo", "up")
    logs = [home / f".step{number}" for number in range(len(steps))]
    script = PRELUDE
    for step, log in zip(steps, logs, strict=True):
        path = shlex.quote(str(log))
        if step.group and is_pasted:
            script += f'(sleep 2; exec {step.command}) &>{path} &\n{step.group}+=" $!"\n'
        elif step.group:
            script += f'{step.command} &>{path} &\n{step.group}+=" $!"; await_output {path}\n'
        else:  # set -e alone ignores a failure on the left of &&
            script += f"{{ :; {step.command}\n}} &>{path}; [ $? = 0 ]\n"
    done = subprocess.run(
        ["timeout", "--signal=KILL", str(timeout_s), *ISOLATED, "bash", "-c", script + CHECK_SERVERS],
        env=make_clone(home),
        cwd=home,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    results = [(step, log.read_text()) for step, log in zip(steps, logs, strict=True) if log.exists()]
    transcript = "".join(f"$ {step.command}\n{output}" for step, output in results)
    assert done.returncode == 0, f"exit code {done.returncode}:\n{transcript}{done.stderr}"
    for step, output in results:
        for line in step.expected:
            pattern = ".*".join(map(re.escape, line.split("…")))
            assert re.search(f"^{pattern}$", output, re.MULTILINE), f"missing {line!r}:\n{transcript}"


def read_readme() -> list[Step]:
    """Return README's commands, including those of its table and the demo."""

    def as_block(row: re.Match[str]) -> str:
        return f"```console\n$ {row[2]}\n{SHOWN_BY_SYSTEM[row[1]]}\n```"

    text, rows = SYSTEM_ROW.subn(as_block, README.read_text())
    text, demos = re.subn(r"\n`(bin/zlb demo)`", r"\n```sh\n\1\n```\n", text)
    assert (rows, demos) == (len(SHOWN_BY_SYSTEM), 1)
    text = text.replace("; wait", f"; {AWAIT_SERVERS}; wait")  # a bare wait discards the exit codes
    steps = list(parse_page(text))
    tracked = steps[find_step(steps, "through the tracker")]
    any_hit = "…\t…000000"  # above 24 bits, the first hit that a peer reports need not be the lowest
    tracked.expected.extend(["…found 2 peers and a tracker on this machine", any_hit])
    return steps


def find_step(steps: list[Step], text: str) -> int:
    (position,) = (position for position, step in enumerate(steps) if text in step.command)
    return position


def read_failover_with_checks(jobs: int) -> list[Step]:
    """Check that the leader dies with the search open, and that the others finish it. They then hold `jobs`.

    A long election timeout keeps load from deposing the leader. The second election may then outlast a command's
    patience, so the test awaits it.
    """
    blocks = [
        code for _, _, code in BLOCK.findall(TRACKERS.read_text()) if "C=a=" in code or "kill -9" in code
    ]
    steps = parse_shell("".join(blocks), "")
    await_leader = Step("until zlb jobs; do sleep 0.1; done", [])
    before = Step("zlb tracker status", ["leader   c, …", f"jobs     {jobs}, 1 open"])
    killed = Step("wait $! || echo $?; servers=${servers% *}", ["137"])
    after = Step("zlb tracker status", ["c … voter … down …", f"jobs     {jobs}, 0 open"])

    steps[find_step(steps, "zlb jobs")] = await_leader
    loss = find_step(steps, "kill -9")
    transfer, kill = steps[loss].command.split(" && ")
    steps[loss : loss + 1] = [Step(transfer, []), before, Step(kill, []), killed, await_leader]
    steps[find_step(steps, "zlb wait")].expected.append("828028\t…")
    stop = Step(f"kill $servers; {AWAIT_SERVERS}", [])
    return [Step("export ZLB_ELECTION_TIMEOUT=5s", []), *steps, after, stop]


def read_readme_without_examples() -> list[Step]:
    return [step for step in read_readme() if not SELF_CONTAINED.search(step.command)]


def test_only_cloning_checking_and_other_machines_are_skipped_in_the_readme() -> None:
    blocks = BLOCK.findall(README.read_text())
    skipped = (code for marker, _, code in blocks if marker and not marker.startswith("file: "))
    cloning, checking, ssh = skipped
    assert all(line.startswith(("git clone", "bin/check")) for line in (cloning + checking).splitlines())
    assert "zlb grid add" in ssh


@pytest.mark.slow
@pytest.mark.timeout(README_TIMEOUT_S + 60)
def test_the_readme_works_as_pasted(tmp_path: Path) -> None:
    """The examples have tests of their own, and the next test runs them as README prints them."""
    (tmp_path / ".venv").symlink_to(sys.prefix)
    run_steps(read_readme_without_examples(), tmp_path, README_TIMEOUT_S, is_pasted=True)


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.timeout(README_TIMEOUT_S + 60)
def test_the_readme_works_twice_in_one_home(tmp_path: Path) -> None:
    """The tracker of the second pass reopens the log of the first."""
    first = read_readme_without_examples()
    again = read_readme()
    new_prompt = Step("disown -a", [])  # restarts the job numbers, as an interactive shell does by itself
    (tmp_path / ".venv").symlink_to(sys.prefix)
    run_steps([*first, new_prompt, *again], tmp_path, README_TIMEOUT_S, is_pasted=True)


@pytest.mark.slow
@pytest.mark.end_to_end("README: the first search, the three executables, and a Python map")
def test_the_quick_steps_of_the_readme(tmp_path: Path) -> None:
    """For `bin/check fast`, which has no time for the whole page."""
    steps = read_readme()
    run_steps([step for step in steps if re.search(r"bin/zlb-|import zlb", step.command)], tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("passes", [1, pytest.param(2, marks=pytest.mark.nightly)])
def test_a_search_survives_the_leader_as_the_guide_says(tmp_path: Path, passes: int) -> None:
    """The trackers of a second pass reopen the logs of the first."""
    steps = [step for jobs in range(1, passes + 1) for step in read_failover_with_checks(jobs)]
    run_steps(steps, tmp_path)


@pytest.mark.slow
def test_the_first_guides_work_in_order_in_one_home(tmp_path: Path) -> None:
    """Without bitcoind, the pages before mining are still checked."""
    has_node = bitcoind.PROGRAM is not None
    pages = [page for page in FIRST_GUIDES if has_node or page.stem != "mining"]
    run_page("".join(page.read_text() for page in pages), tmp_path)
    if not has_node:
        pytest.skip(bitcoind.MISSING)


@pytest.mark.sampled(4)
@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [page for page in OTHER_PAGES if "```" in page.read_text()], ids=lambda page: page.stem
)
def test_page_works_as_printed(page: Path, tmp_path: Path) -> None:
    run_page(page.read_text(), tmp_path)


@pytest.mark.parametrize(
    ("page", "error"),
    [
        ("```sh\nfalse && true\ntrue\n```", "exit code 1"),
        ("```sh\nfalse &\n```", "exit code 1"),
        ("```console\n$ echo 12\n1\n```", "missing '1'"),
        ("```python\nprint(1)  # 2\n```", "missing '2'"),
        ("```bash\ntrue\n```", "unknown language"),
        ("<!-- not run -->\n```sh\ntrue\n```", "bad marker"),
        ("<!-- test with: false => true -->\n```sh\nfalse\n```", "only shorten a range"),
        ("<!-- test with: :2 => :1; false => true -->\n```sh\nfalse --range :2\n```", "only shorten a range"),
        ("<!-- test with: :1 => :2 -->\n```sh\ntrue --range :1\n```", "only shorten a range"),
        ("<!-- test with: :8701 => :8700 -->\n```sh\ntrue --listen :8701\n```", "does not contain"),
    ],
)
def test_wrong_page_fails(page: str, error: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=error):
        run_page(page, tmp_path)
