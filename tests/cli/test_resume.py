"""An interrupted search continues from the printed command or from a checkpoint, with the same hits."""

import hashlib
import json
import os
import shlex
import subprocess
import sys
import time

import pytest

from tests.modes.kernels.kernel_states import SETTINGS, write_kernel
from zlb.core.events import HitFound, JobSnapshot
from zlb.core.work import Hit
from zlb.search import direct_search, word_search

pytestmark = pytest.mark.slow

REAL_SUBMITTER = direct_search.coordinate
SEARCH = ("-d", "10", "-r", ":10000", "--local", "1")
DIGESTS = (hashlib.sha256(b"%d" % n).digest() for n in range(10_000))
HITS = [Hit(n, digest) for n, digest in enumerate(DIGESTS) if int.from_bytes(digest) % 1024 == 0]


def split(command):
    words = shlex.split(command)
    return words[words.index("submit") :]


def numbers(output):
    return sorted(int(line.split()[0]) for line in output.splitlines())


@pytest.fixture
def interrupt(submit, grid, monkeypatch):
    """Interrupt a search in a given state and return the printed command. Later searches are real."""

    def run(*arguments, done=((0, 5),), hits=(), lowest=None, env=None):
        grid.script = lambda job: [
            *(HitFound(job, *hit, "p") for hit in hits),
            JobSnapshot(job, done, lowest),
        ]
        grid.ending = lambda job: grid.ended(job, "cancelled", "interrupted")._replace(hits=len(hits))
        result = submit(*arguments, env=env)
        assert result.exit_code == 130, result.stderr
        monkeypatch.setattr(direct_search, "coordinate", REAL_SUBMITTER)
        return result.stderr.splitlines()[-1].removeprefix("to continue: ")

    return run


@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize(("rule", "total"), [("--all", len(HITS)), ("-n5", 5)])
def test_every_hit_comes_once(interrupt, call, tmp_path, rule, total, saved):
    checkpoint = ("--checkpoint", str(tmp_path / "c")) if saved else ()
    # The second hit was printed, but its range has to be searched again.
    command = interrupt(*SEARCH, rule, *checkpoint, done=((0, HITS[1].n),), hits=HITS[:2])
    found = numbers(call(*split(command)).stdout)
    assert found == [hit.n for hit in HITS[0 if saved else 2 : total]]


@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize("candidate", HITS[:2])
def test_an_unproven_lowest_hit_is_confirmed_or_beaten(interrupt, call, tmp_path, candidate, saved):
    checkpoint = ("--checkpoint", str(tmp_path / "c")) if saved else ()
    command = interrupt(*SEARCH, *checkpoint, done=((candidate.n - 1, candidate.n + 1),), lowest=candidate)
    assert numbers(call(*split(command)).stdout) == [HITS[0].n]


def test_a_shell_reads_the_command_back(interrupt, tmp_path):
    prefix, state = "-it's $HOME *", f"{tmp_path}/a\x1b'b"
    arguments = ("-r:9", f"--prefix={prefix}", "--suffix", "\n", "--first", "--local", "--state-dir", state)
    command = interrupt(*arguments, env={"ZLB_DIFFICULTY": "1"})
    assert command.isprintable()
    script = f'zlb() {{ printf "%s|" "$ZLB_DIFFICULTY" "$@"; }}; {command}'
    assert subprocess.check_output(["bash", "-c", script], text=True) == (
        f"1|submit|--range|5:9|--prefix|{prefix}|--suffix|hex:0a|--first|--local|cores|--state-dir|{state}|"
    )


def test_a_fragmented_range_continues_from_an_automatic_checkpoint(interrupt, call):
    command = interrupt(*SEARCH, "--all", done=tuple((n, n + 1) for n in range(0, 140, 2)))
    result = call(*split(command))
    assert "resuming from" in result.stderr
    assert numbers(result.stdout) == [hit.n for hit in HITS]


def test_automatic_checkpoints_are_deleted_when_finished_or_expired(interrupt, call, tmp_path):
    folder = tmp_path / "interrupted"
    folder.mkdir()
    for name in ("old", "recent"):
        (folder / f"{name}.checkpoint").touch()
    os.utime(folder / "old.checkpoint", (1, 1))
    command = interrupt(
        *SEARCH, "--all", "--state-dir", str(tmp_path), done=tuple((n, n + 1) for n in range(0, 140, 2))
    )
    assert len(list(folder.iterdir())) == 2
    assert call(*split(command)).exit_code == 0
    assert [path.stem for path in folder.iterdir()] == ["recent"]


@pytest.mark.parametrize(("rule", "total"), [("--all", len(HITS)), ("-n5", 5), ("-n2", 2)])
def test_a_word_search_continues(call, tmp_path, monkeypatch, rule, total):
    def read_until_second_hit(words):
        if HITS[1].n in map(int, words):
            raise word_search.CancelledError
        return [word.decode() for word in words]

    words = tmp_path / "words"
    words.write_text(content := "".join(f"{n}\n" for n in range(10_000)))
    with monkeypatch.context() as patch:
        patch.setattr(word_search, "spell_words", read_until_second_hit)
        first = call(
            "submit", "--words", str(words), "-d10", "--local", "1", rule, "--state-dir", str(tmp_path)
        )
    command = split(first.stderr.splitlines()[-1])
    words.write_text("0" + content)
    assert "different word list" in call(*command).stderr
    words.write_text(content)
    result = call(*command)
    assert "resuming from" in result.stderr
    assert result.stdout.splitlines() == [f"{n + 1}\t{digest.hex()}\t{n}" for n, digest in HITS[:total]]
    assert not list(tmp_path.rglob("*.checkpoint"))


INTERRUPT_AFTER_FIRST_PART = """
from zlb.cli.start import main
from zlb.search import word_search

def interrupt(*_):
    raise word_search.CancelledError

word_search.WordSearch._report_progress = interrupt
main()
"""
WORD_KERNEL = """
@zlb.kernel
def spelt(word: bytes):
    return word == b"never" and puzzle(0)
"""


@pytest.mark.sampled(5)
@pytest.mark.parametrize("setting", [name for name, piece in SETTINGS.items() if not piece.may_fail])
def test_an_automatic_checkpoint_of_words_is_refused_after_an_edit(tmp_path, environment, setting):
    def run(value, *arguments):
        (tmp_path / "puzzle.py").write_text(write_kernel("none", setting, "none", value) + WORD_KERNEL)
        command = [sys.executable, "-B", *arguments]
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )

    (tmp_path / "words").write_text("word\n" * 10_000)
    search = "submit", "--algo=puzzle.py:spelt", "--words=words", "--local=1"
    first = run(1, "-c", INTERRUPT_AFTER_FIRST_PART, *search)
    command = "-m", "zlb", *split(first.stderr.splitlines()[-1])
    edited = run(2, *command)
    assert edited.returncode == 2 and "written before a change" in edited.stderr
    unchanged = run(1, *command)
    assert unchanged.returncode == 3 and "resuming from" in unchanged.stderr
    assert "earlier release" not in unchanged.stderr


def test_a_fragmented_range_of_an_own_kernel_is_spelt_out(interrupt, call, tmp_path):
    """Nothing would tell whether a checkpoint still fits the kernel."""
    (tmp_path / "odd.py").write_text("import zlb\n@zlb.kernel\ndef odd(n: int): return n % 2")
    search = "--algo", str(tmp_path / "odd.py"), "-r", ":140", "--all", "--local", "1"
    command = interrupt(*search, done=tuple((n, n + 1) for n in range(0, 140, 2)))
    assert "--checkpoint" not in command
    assert numbers(call(*split(command)).stdout) == list(range(1, 140, 2))


@pytest.mark.parametrize("rule", ["--first", "--all"])
def test_a_finished_word_search_repeats_its_result_and_warning(tmp_path, rule):
    (tmp_path / "words").write_text(f"blank \n{HITS[0].n}\n")
    options = "--words", tmp_path / "words", "--checkpoint", tmp_path / "c", "-d10", "--local", "1", rule
    for _ in range(2):
        result = subprocess.run(
            [sys.executable, "-m", "zlb", "submit", *options], capture_output=True, text=True, check=True
        )
        assert numbers(result.stdout) == [2]
        assert f"zlb: {tmp_path / 'words'}: line 1: the trailing blank" in result.stderr


def test_rolled_versions_keep_their_range_of_nonces(interrupt):
    command = interrupt(*SEARCH, "--header", "00" * 80, "--roll-version", "4")
    assert "--range :10000" in command and "--checkpoint" in command


@pytest.mark.parametrize(
    ("arguments", "old", "new", "reason"),
    [
        (("--prefix", "a"), "", "", "different parameters"),
        (("-a", "md5"), "", "", "different kernel"),
        ((), '"range":"', '"range":"50000:60000 ', "different range"),
        (("--all",), "", "", "different stop rule"),
        ((), '"format":1', '"format":2', "a newer zlb"),
        ((), "zlb-checkpoint", "notes", "not a zlb checkpoint"),
        ((), "]}", "", "damaged"),
        ((), '"5"', '"50000"', "outside the search"),
        ((), '"hits":[]', '"hits":[["1","00"]]', "1 is not a hit"),
    ],
)
def test_an_unfit_file_is_refused_and_kept(interrupt, call, tmp_path, arguments, old, new, reason):
    file = tmp_path / "c"
    command = interrupt(*SEARCH, "--checkpoint", str(file))
    file.write_text(content := file.read_text().replace(old, new))
    result = call(*split(command), *arguments)
    assert (result.exit_code, file.read_text()) == (2, content)
    assert reason in result.stderr


def test_a_checkpoint_survives_sigkill(call, tmp_path):
    file = tmp_path / "c"
    arguments = ["submit", "-d", "20", "-r", ":2^60", "--all", "--local", "1", "--checkpoint", str(file)]
    with subprocess.Popen([sys.executable, "-m", "zlb", *arguments], stdout=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 120
            while not (file.exists() and (saved := json.loads(file.read_text()))["hits"] and saved["done"]):
                assert time.monotonic() < deadline and process.poll() is None
                time.sleep(0.05)
        finally:
            process.kill()
    result = call(*arguments, "--timeout", "1ms")
    assert "resuming from" in result.stderr
    assert numbers(result.stdout).count(828028) == 1
    assert int(json.loads(file.read_text())["done"][0][1]) >= int(saved["done"][0][1])


def test_a_chunk_as_large_as_the_full_range(call):
    result = call("submit", "-d", "10", "-r", ":2^64", "--chunk", "2^64", "--local", "1")
    assert numbers(result.stdout) == [HITS[0].n]
