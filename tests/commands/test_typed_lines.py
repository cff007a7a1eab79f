"""Lines that were written for GNU parallel or xargs, and the advice for those that are refused.

Most are compared through `--dry-run`, whose commands bash then runs, because that needs no workers.
"""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from tests.support.commands import split_line, zlb_run
from tests.support.skips import needs_programs
from zlb.calls.packing.resources import CORES_VARIABLE
from zlb.cli.options.run_options import CommandLimitType
from zlb.cli.options.run_request import ALTERNATIVES

pytestmark = [pytest.mark.slow, needs_programs("parallel")]
FILES = {
    "ids": "7\n8\n9\n",
    "rows": "a b\n\n'c  d' \"e\\\" \nf #g\nh \n",
    "jobs": "echo a | tr a b\nshow 'c  d'\n",
    "sheet": "id\tname\n1\ta b\n",
    "show": '#!/bin/sh\nprintf "%s\\n" "$(printf "<%s>" "$@")"\n',
}
SAME = r"""
parallel --bar --progress --eta --will-cite --no-notice --gnu --group -j -1 show < ids
parallel -P2 -n2 show < ids
parallel -u show ::: a
parallel -P2 show {} '|' rev ::: a
parallel -P2 show {} < jobs
parallel -a ids -a - show ::: x < jobs
parallel < jobs
parallel -I @ ::: show echo ::: 'a  b'
parallel --header : show {name} {1} < sheet
parallel --header : show {flag} ::: flag ' "a"'
parallel -I @ show @ {} {0} {1} {3} {.} {#} ::: a.b
parallel -I {} show {1} ::: a
parallel sh -c "'show {} x'" ::: a
parallel sh -c '"show {} x" | rev' ::: a
parallel sh -c '{} | rev' ::: show
parallel sh show -c 'a b' ::: c
xargs -rP2 -I{} show {} x{3} {..} 9^ < ids
xargs -0 -n1 show < jobs
parallel -d , show < <(printf 'a b,c\r,d\n')
parallel --delimiter '\r\n' show < <(printf 'a\r\nb\nc\r\n')
parallel -d '\054' show ::: a,b c
parallel -d '\0' show < <(printf 'a\0b')
parallel -l show -l < ids
parallel -rl 2 show {} < rows
parallel -d -l show ::: a-lb
parallel -l0 show < ids
parallel --max-lines=2 show {} < jobs
parallel --maxlines show < ids
parallel --xapply show ::: a b ::: 1 2
parallel --col-sep '\t' show {2} < sheet
""".strip().splitlines()
ANNOUNCED = r"""
xargs -P2 -I{} sh -c 'show {} | rev' < ids
xargs -rn1 /bin/bash -eo pipefail -c 'show "$@"' _ < ids
xargs --max-procs=2 -a ids -I% sh -ec 'x="a %"; show "$x"'
xargs -L1 sh -c '"$@"' _ show < rows
xargs --max-lines=2 sh -c 'show "$0" "$@"' < rows
xargs -L2 sh -c 'show "$0" "$@"' < rows
""".strip().splitlines()
ADVICE = [
    ("parallel -j1 -X show < ids", "-N 100", "-N 100 show < ids"),
    ("xargs -i show x{} < ids", "-I {}", "-I {} show x{} < ids"),
    ("parallel -S : echo ::: a", "zlb peer", "--peer $PEER echo ::: a"),
    ("parallel -j1 --halt-on-error 1 'echo {}; false' < ids", "--halt", "--halt 1 'echo {}; false' < ids"),
    ("parallel --pipepart -a ids cat", "--pipe, with the file on stdin", "--pipe cat < ids"),
    ("parallel --transferfile {} cat ::: ids", "--send", "--peer $PEER --send {} cat ::: ids"),
    ("parallel --memfree 100M show ::: a", "--memory", "--memory 100M show ::: a"),
    (
        "parallel --rpl '{x} s/old/new/' echo {x} ::: older",
        "${f/old/new}",
        "'f={}; echo ${f/old/new}' ::: older",
    ),
    ("parallel --shuf show < ids", "shuf", "show < <(shuf ids)"),
    (
        "xargs -I{} sh -c 'wc -l {} > n; cat n' <<< ids",
        "--quote",
        "--quote sh -c 'wc -l {} > n; cat n' <<< ids",
    ),
    ("xargs sh -c 'true; show $0' <<< a", "--quote", "--quote sh -c 'true; show $0' <<< a"),
    ("xargs -n1 show 'a b' < ids", "--quote", "--quote -n1 show 'a b' < ids"),
    ("parallel -n1 show 'a b' < ids", "as one word", "-n1 'show a b' < ids"),
    ("parallel -L1 show < jobs", "write -N", "-N1 show < jobs"),
    ("xargs -L1 -I{} show {} < ids", "leave it out", "-I{} show {} < ids"),
]
"""A line that is refused, a part of the advice, and the line after following it."""
WARNINGS = [
    ("xargs -n1 show < jobs", r"xargs printf '%s\n'", r"-n1 show < <(xargs printf '%s\n' < jobs)"),
    ("xargs -I{} show same < ids", "-N0", "-N0 -I{} show same < ids"),
    ("xargs -I{} show 'a b' {} < ids", "--quote", "--quote -I{} show 'a b' {} < ids"),
    ("xargs -n1 show '*' < ids", "--quote", "--quote -n1 show '*' < ids"),
    ("xargs -n2 -I{} show {} < ids", "leave it out", "-I{} show {} < ids"),
]


@pytest.fixture(autouse=True)
def files(directory, monkeypatch):
    for name, text in FILES.items():
        Path(name).write_text(text)
    Path("show").chmod(0o755)
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    monkeypatch.setenv("PARALLEL_HOME", str(directory.parent))
    monkeypatch.setenv("PARALLEL_SHELL", "bash")


def run_in_bash(script):
    ended = subprocess.run(["bash", "-c", script], input="", capture_output=True, text=True, check=False)
    assert ended.stdout, ended.stderr
    return sorted(ended.stdout.splitlines())


def run_in_zlb(line, *options):
    words, stdin = split_line(line.removeprefix("parallel").removeprefix("xargs"))
    return zlb_run(*options, *words, stdin=stdin)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("line", SAME + ANNOUNCED)
def test_a_line_runs_unchanged(line):
    ours = run_in_zlb(line, "--dry-run")
    assert ours.err.count("\n") == ours.err.count("keeps its quotes") == (line in ANNOUNCED), ours.err
    assert run_in_bash(ours.out) == run_in_bash(line)


@pytest.mark.sampled(4)
@pytest.mark.parametrize(("line", "advice", "corrected"), ADVICE)
def test_the_advice_of_a_refusal_gives_the_original_result(line, advice, corrected, request):
    refused = run_in_zlb(line)
    assert (refused.code, refused.out) == (2, "") and advice in refused.err
    if "$PEER" in corrected:
        corrected = corrected.replace("$PEER", request.getfixturevalue("far").endpoint)
    assert sorted(run_in_zlb(corrected, "-j1").out.splitlines()) == run_in_bash(line)


@pytest.mark.parametrize(("line", "advice", "corrected"), WARNINGS)
def test_the_advice_of_a_warning_gives_the_original_result(line, advice, corrected):
    warned = run_in_zlb(line, "--dry-run")
    assert warned.code == 0 and warned.err.count(advice) == 1
    assert run_in_bash(run_in_zlb(corrected, "--dry-run").out) == run_in_bash(line)


def test_each_alternative_is_followed_by_a_test():
    tested = {word for line, _, _ in ADVICE for word in line.split()}
    tested |= {name.replace("test_the_advice_for_", "--") for name in globals()}
    assert [names for names in ALTERNATIVES if tested.isdisjoint(names.split())] == []
    for names, advice in ALTERNATIVES.items():
        for name in names.split():
            assert advice in zlb_run(name, "echo").err


def test_each_option_of_gnu_parallel_is_known_by_all_its_names_or_refused_without_a_guess():
    source = Path(shutil.which("parallel")).read_text(errors="replace")
    table = re.search(r"^sub options_completion_hash.*?^}", source, re.MULTILINE | re.DOTALL)[0]
    options = re.findall(r'^\s*\(?"([\w|-]*\w)(?:[=:][sif])?[\["]', table, re.MULTILINE)
    assert len(options) > 100
    for option in options:
        names = [f"--{name}" if name[1:] else f"-{name}" for name in option.split("|")]
        errors = {name: zlb_run(name, "--unknown", "--unknown").err for name in names}
        refused = [name for name in names if f"Error: {name} is not supported" in errors[name]]
        assert refused in ([], names, ["-V"])
        assert all("is not supported" in text and "Did you mean" not in text for text in errors.values())


def test_the_advice_for_csv():
    """GNU parallel needs a further Perl module for it."""
    assert "--colsep ," in zlb_run("--csv").err
    assert run_in_zlb("""--dry-run --colsep , show {2} <<< '1,"a,b"'""").out == "show a,b\n"


def test_the_advice_for_resume():
    assert "--checkpoint FILE" in zlb_run("--resume").err
    for items in "a", "a b":
        run_in_zlb(f"-j1 --checkpoint db 'echo {{}} >> ran' ::: {items}")
    assert Path("ran").read_text() == "a\nb\n"


def test_the_advice_for_results():
    assert "'(COMMAND) > {#}.out'" in zlb_run("--results").err
    run_in_zlb("'(echo {}; echo b) > {#}.out' ::: a")
    assert Path("1.out").read_text() == "a\nb\n"


def test_the_advice_for_delay():
    loop = zlb_run("--delay").err.rpartition("pipe the items through ")[2].strip()
    began = int(time.time())
    with subprocess.Popen(["bash", "-c", f"cat ids | {loop}"], stdout=subprocess.PIPE) as feeder:
        ended = zlb_run("-k", "-N0", "date +%s", "::::", f"/dev/fd/{feeder.stdout.fileno()}")
    assert [int(start) >= began + index for index, start in enumerate(ended.out.split())] == [True] * 3


@pytest.mark.parametrize(
    ("text", "commands"),
    {"0": None, "+0": None, "3": 3, "+2": 10, "-1": 7, "-9": 1, "30%": 3, "200%": 16}.items(),
)
def test_a_relative_limit_counts_from_the_cores(text, commands, monkeypatch):
    monkeypatch.setenv(CORES_VARIABLE, "8")
    assert CommandLimitType().parse(text).commands == commands


def test_a_relative_limit_on_a_grid_is_announced(near):
    assert "the whole grid runs 1 at once" in run_in_zlb("-j1% echo ::: a", *near.option).err


def test_verbose_prints_each_command_on_stderr():
    assert run_in_zlb("--verbose --quiet ::: 'echo a; echo b >&2'") == (0, "a\n", "echo a; echo b >&2\nb\n")


@pytest.mark.parametrize("line", ["'\"{}\"'", "--quote {}", "--quote {1} x", "./{}", "{}x"])
def test_only_a_bare_first_placeholder_makes_items_code(line):
    ended = run_in_zlb(f"{line} ::: 'echo a'")
    assert (ended.code, ended.out) == (6, "")


def test_values_after_a_command_stay_data():
    ended = run_in_zlb("--quiet -v '{1} {2}' ::: 'printf %s,' ::: 'a; echo $0'")
    assert ended.out == "printf %s, 'a; echo $0'\na; echo $0,"


def test_a_program_with_a_blank_in_its_name_is_no_code():
    Path("a b").write_text("#!/bin/sh\necho whole")
    Path("a b").chmod(0o700)
    assert run_in_zlb("{} ::: './a b'").out == "whole\n"
