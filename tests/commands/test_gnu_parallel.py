"""Command lines in the style of GNU parallel's manual give its output and files wherever they run, or are refused."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import split_line, zlb_run
from tests.support.skips import needs_programs

pytestmark = pytest.mark.slow
FILES = {
    "a.txt": "pear\napple\nfig\n",
    "b c.txt": "disk full\ndisk ok\n",
    "empty.txt": "",
    "ids": "7\n8\n",
    "gaps": "x\n\ny\n",
    "sheet.tsv": "sample\treads\ns1\treads/s1_1.fq.gz\ns2\treads/s2_1.fq.gz\n",
    "sheet.csv": "a.txt, 1\nids ,2\n",
    "reads/s1_1.fq.gz": "A\n",
    "reads/s1_2.fq.gz": "C\n",
    "reads/s2_1.fq.gz": "G\n",
    "reads/s2_2.fq.gz": "T\n",
    "step.sh": '#!/bin/sh\necho step "$1"\n',
    "bare": '[[ $1 ]] && echo bare "$1"\n',
}
VARIABLES = {"KMER": "31", "BASH_FUNC_greet%%": '() { echo "hello $1 $KMER"; }'}
TEMPLATES = r"""
echo {} {.} {/} {//} {/.} {#} ::: d/e.f.g /x .rc
echo {2} {1.} {-1} ::: a.x b.y ::: 1 2
echo {1} {2} {3} ::: a b :::+ 1 2 ::: x y
--link echo ::: a b c ::: 1 2
echo :::: ids ::::+ sheet.csv
echo {1}-{2} :::: - ids < gaps
-r echo out-{} < gaps
-I @ echo @ {} {.} ::: a.b
-N2 echo {2} x{1} ::: 1 2 3 4 5
-N3 echo {} end ::: 1 2 3 4
-N0 echo same ::: 1 2
--tag 'echo {1}; echo {2}' ::: a b ::: 1
--colsep ' +' echo {2} {} ::: 'a  b' 'c d e'
--header : echo {size}-{name/} ::: name d/a d/b ::: size 1 2
--plus echo {..} {/..} {...} {%.gz} {#d} ::: d/s.1.fq.gz a.gz
--tagstring 'x\t<{2/.}> {}' 'echo {1}; echo' ::: 'a b' ::: d/e.f g
--tag --tag-string {sample} --header : -v echo {reads} :::: sheet.tsv
--linebuffer 'echo {}; echo {}' ::: a b
-j1 --tagstring {%} -v 'echo {} $(({%}-1))' ::: a b
--pipe -N2 --tag wc < a.txt
--spreadstdin --block-size 7 --tagstring x wc -l < a.txt
--pipe -N2 --dry-run wc -l < a.txt
--pipe -I @@ "grep -E 'p{2}'" < a.txt
--pipe wc < empty.txt
""".strip().splitlines()
"""The submitter fills these in, so one place is enough. `bin/compare` takes items and templates to the others."""
SAME = r"""
echo ::: a 'b  c' "it's" '$HOME' '*'
-0 'printf "<%s>\n" {}' < <(printf 'a\nb\0c\0')
--colsep , 'head -n {2} {1}' :::: sheet.csv
--colsep '\t' --header : 'cat {reads} > {sample}.out' :::: sheet.tsv
--plus 'cat {} {%_1.fq.gz}_2.fq.gz > {/..}.both' ::: reads/*_1.fq.gz
--link 'cat {1} {2}' ::: reads/*_1.fq.gz ::: reads/*_2.fq.gz
wc -l ::: *.txt
--pipe -N2 'sort > part{#}' < a.txt
'sort {} | wc -l' ::: *.txt
'sort {} > {.}.sorted' ::: *.txt
'echo r > {}.out' ::: p q
-j1 'echo {} >> all.log' ::: p q
'cat {}.txt | wc -c' ::: a empty
'cat *.txt | grep -c {}' ::: disk
'dd if=a.txt bs=1 count={} 2>/dev/null | wc -c' ::: 3
'ls | grep -c {}' ::: sheet
mv {} {.}.md ::: *.txt
'mkdir -p reads/{}/{raw,qc}' ::: p
'gzip -n < {} | gzip -d | tee {}.copy' ::: ids
./step.sh ::: p q
./bare ::: p
'[[ -s {} ]] && echo full || echo empty' ::: *.txt
'cat {} &> {}.log' ::: missing
'diff <(sort {}) {} | wc -l' ::: a.txt
'set -o pipefail; false {} | cat' ::: p
'echo -e "a\tb" {}; echo {} | cat' ::: 'C:\new'
echo ::: --version -n 'C:\new'
'for i in {1..3}; do echo $((i * {})); done' ::: 2
'f={}; echo ${f^^} ${f%.*} $(tr a b <<< {})' ::: a.b
'echo {} k=$KMER' ::: p
greet ::: p
{} ::: 'sort a.txt | wc -l' 'echo $KMER > k'
'{1} {2} | wc -c' ::: greet 'head -n1' echo ::: a.txt
--env KMER 'printenv KM{}' ::: ER
--quote grep -c 'disk full' ::: 'b c.txt'
--workdir reads 'cat {}' ::: s1_1.fq.gz
-j1 --halt now,fail=1 'echo {}; echo {} > ran{}; exit {}' ::: 0 3 4
-j1 --halt soon,success=1 'echo {}; exit {}' ::: 1 0 2
-v --bar ::: 'echo $KMER' 'sort a.txt > sorted'
--dry-run 'xz -k {} > {.}.out' ::: a.log 'b c.log'
""".strip().splitlines()
REFUSED = {
    "mv {} '{=s:txt:md:=}' ::: *.txt": "it is Perl",
    "echo '{1= $_=uc =}' ::: a": "it is Perl",
    "--return {%} echo ::: a": "use {#}",
    "--tagstring {2} echo ::: a": "needs 2 lists",
    "--tagstring '<{}>' -N2 echo ::: a": "use {1}, {2}",
    "-d '' echo": "pass -0",
    r"-d '\x2c' echo": "in octal",
    "-l2 -N2 echo": "leave it out",
    "-N 100001 echo": "at most 100000",
    "--block 1M echo": "needs --pipe",
    "--pipe": "needs a command",
    "--pipe wc ::: a": "no list",
    "--pipe wc {}": "use {#}",
    "--pipe --header : wc": "cannot be combined",
    "--pipe --halt now,fail=5% wc": "needs a count",
    "--pipe --block 0 wc": "between 1 and 1G",
    "--pipe --block 1MB wc": "such as 500k",
    "echo {..} ::: a.b.c": "needs --plus",
    "--plus echo {/a/b} ::: a": "Use bash for more",
    "--plus echo {##} ::: a": "Use bash for more",
    "-q grep 'disk full' ::: *.txt": "--quote in GNU parallel",
    "-N2 echo pre{}post ::: a b": "use {1}, {2}",
    "--halt now,done=1 echo ::: a": "fail=N",
    "--header 2 echo ::: a": "--header :",
    "'echo $PARALLEL_SEQ' ::: a": "use {#}",
    "'echo {1..{}}' ::: 3": "seq",
}


def write_files(directory):
    for name, text in FILES.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if name in ("step.sh", "bare") else 0o644)


def read_files(directory):
    return {
        path.relative_to(directory): path.is_file() and path.read_bytes() for path in directory.rglob("*")
    }


@pytest.mark.sampled(4)
@needs_programs("parallel")
@pytest.mark.parametrize("line", TEMPLATES + SAME)
def test_a_line_gives_the_result_of_gnu_parallel(line, directory, far, near, monkeypatch):
    for name, value in (
        VARIABLES | {"PARALLEL_HOME": str(directory.parent), "PARALLEL_SHELL": "bash"}
    ).items():
        monkeypatch.setenv(name, value)
    write_files(directory)
    words, stdin = split_line(line)
    theirs = subprocess.run(
        ["parallel", "--will-cite", "-k", *words], input=stdin, capture_output=True, check=False
    )
    expected = theirs.returncode == 0, theirs.stdout.decode(), read_files(directory)
    places = {"far": far.option}
    if line in SAME[::2]:  # in both of these places, commands run in the user's own directory
        places["local"] = "--local", "-j1"
    elif line in SAME:
        places["near"] = near.option
    for name, place in places.items():
        write_files(own := directory.with_name(name))
        monkeypatch.chdir(own)
        ours = zlb_run(*place, "--quiet", "-k", *words, stdin=stdin)
        assert (ours.code == 0, ours.out, read_files(own)) == expected, (name, ours.err)
        assert name == "far" or "commands run on this machine" not in ours.err


@pytest.mark.sampled(4)
@pytest.mark.parametrize(("line", "alternative"), REFUSED.items())
def test_a_line_is_refused_with_an_alternative_before_any_peer_is_asked(line, alternative, directory):
    write_files(directory)
    before = read_files(directory)
    words, stdin = split_line(line)
    ours = zlb_run(*words, stdin=stdin)
    assert (ours.code, ours.out, read_files(directory)) == (2, "", before)
    assert alternative in ours.err


def test_every_example_of_the_help_runs_on_a_grid(far, near, directory, monkeypatch):
    from zlb.cli.commands.run import EPILOG

    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    write_files(directory)
    files = {"x.log": "x", "samples.csv": "sample,reads\r\ns,a.txt\r\n", "s_1.fq.gz": "1", "s_2.fq.gz": "2"}
    files |= {"train.py": "print('trained')", "configs/a.yaml": "", "out/README": ""}
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    outputs = []
    for example in [line for line in EPILOG.splitlines() if "zlb run" in line]:
        producer, _, line = example.partition("zlb run")
        words, stdin = split_line(f"{line} < <({producer.rstrip('| ')} | sort)" if producer.strip() else line)
        ended = zlb_run(*far.option, *near.option, "-k", *words, stdin=stdin)
        outputs.append((ended.code, ended.out))
    counts = "./a.txt\t3\n./b c.txt\t2\n./empty.txt\t0\n"
    assert outputs == [
        (0, "3\n2\n0\n"),
        (0, ""),
        (0, ""),
        (0, counts),
        (0, ""),
        (0, ""),
        (0, FILES["b c.txt"]),
    ]
    assert Path("out/a.log").read_text() == "trained\n"
    assert (Path("s.n").read_text(), Path("s.gz").read_text()) == ("15 a.txt\n", "12")
    assert Path("x.log.xz").exists()
