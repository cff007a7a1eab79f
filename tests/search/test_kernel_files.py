"""`zlb-submit --algo FILE.py`, on this machine. tests/search/test_sent_kernels.py has peers."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import Answer

pytestmark = pytest.mark.slow

ONE = "import zlb\nWANTED = 7\n@zlb.kernel\ndef one(n: int) -> bool:\n    return n == WANTED\n"
TWO = f"{ONE}@zlb.kernel\ndef two(n: int) -> bool:\n    return n == 8\n"


@pytest.fixture
def search(submit: Callable[..., Answer], tmp_path: Path) -> Callable[..., Answer]:
    def run(source: str | None, *arguments: str, name: str = "") -> Answer:
        path = tmp_path / "my puzzle.py"
        if source is not None:
            path.write_text(source)
        return submit(f"--algo={path}{name}", "--local=1", "--range=:100", *arguments)

    return run


@pytest.mark.parametrize(
    ("source", "name", "reason"),
    [
        (None, "", "my puzzle.py: No such file"),
        ("x = 1\ndef (", "", "my puzzle.py, line 2: SyntaxError"),
        ("x = 1\nimport absent", "", "my puzzle.py, line 2: ModuleNotFoundError: No module named 'absent'"),
        ("raise SystemExit(0)", "", "my puzzle.py, line 1: SystemExit"),
        ("def one(n): pass", "", "has no kernel: put @zlb.kernel"),
        (TWO, "", "has several kernels (one, two)"),
        (TWO, ":three", "has no kernel named 'three'; its kernels: one, two"),
        (TWO, ":WANTED", "is not a kernel"),
        (ONE.replace("one", "sha256"), "", "sha256 is the name of a built-in kernel"),
    ],
)
def test_an_unusable_file_is_a_usage_error(search, source, name, reason) -> None:
    answer = search(source, name=name)
    assert (answer.code, answer.out) == (2, "")
    assert reason in answer.err


@pytest.mark.parametrize(
    ("option", "advice"),
    [
        ("--priority=3", "peers share their slots equally"),
        ("--deadline=1m", "use --timeout"),
        ("--certificate=proof", "needs an installed kernel"),
        ("--verify=spot", "needs --volunteers"),
    ],
)
def test_options_that_a_file_cannot_have_are_refused_with_advice(search, option, advice) -> None:
    answer = search(ONE, option)
    assert answer.code == 2 and advice in answer.err


def test_a_name_chooses_among_kernels(search) -> None:
    assert search(TWO, name=":two").integers == [8]


@pytest.mark.parametrize("kind", ["str", "bytes"])
def test_digits_are_text_for_a_parameter_of_text(search, kind) -> None:
    source = (
        f"import zlb\n@zlb.kernel\ndef f(n: int, salt: {kind}, by: int):\n    return n == len(salt) * by\n"
    )
    assert search(source, "--param=salt=007", "--param=by=02").integers == [6]


def test_hexadecimal_digits_for_bytes_are_ambiguous(search) -> None:
    source = (
        "import zlb\n@zlb.kernel\ndef f(n: int, salt: bytes, to: str):\n    return n == len(salt) * len(to)\n"
    )
    answer = search(source, "--param=salt=0x00ff", "--param=to=0xab")
    assert answer.code == 2 and "hex:00ff" in answer.err
    assert search(source, "--param=salt=hex:00ff", "--param=to=0xab").integers == [8]
    assert search(source, '--param=salt=json:"0x0"', "--param=to=0xab").integers == [12]


def test_a_float_without_json_gets_advice(search) -> None:
    source = "import zlb\n@zlb.kernel\ndef f(n: int, rate: float):\n    return n * rate == 2\n"
    answer = search(source, "--param=rate=0.5")
    assert answer.code == 2 and "put json: before the value" in answer.err
    assert search(source, "--param=rate=json:0.5").integers == [4]


def test_imported_kernels_and_aliases_need_no_choice(search, tmp_path) -> None:
    (tmp_path / "others.py").write_text(TWO)
    assert search(f"from others import two\n{ONE}alias = one\n").integers == [7]


def test_a_sibling_does_not_replace_a_standard_module(search, tmp_path) -> None:
    (tmp_path / "colorsys.py").write_text("raise RuntimeError")
    assert search(f"import colorsys\n{ONE}", "--dry-run").code == 0


def test_a_dry_run_names_the_kernel_and_keeps_stdout_clean(search) -> None:
    (plan,) = search(f"print('loading')\n{ONE}", "--dry-run", "--json").events
    assert (plan["kernel"], plan["verify"]) == ("one", "none")


@pytest.mark.parametrize("kind", ["int", "bytes"])
def test_what_a_kernel_prints_is_on_stdout_unless_that_is_json(submit, tmp_path, kind) -> None:
    source = f"import zlb\n@zlb.kernel\ndef f(n: {kind}):\n    print('tried')\n    return True\n"
    (tmp_path / "f.py").write_text(source)
    (tmp_path / "words").write_text("a\n")
    where = "--range=:1" if kind == "int" else f"--words={tmp_path}/words"
    arguments = f"--algo={tmp_path}/f.py", "--local=1", where
    answer = submit(*arguments, "--json")
    assert [event["event"] for event in answer.events] == ["accepted", "hit", "done"]
    assert "tried" in answer.err
    assert "tried" in submit(*arguments).out


def test_a_checkpoint_notices_edits_of_the_file(search, tmp_path) -> None:
    arguments = "--range=200:300", "--all", f"--checkpoint={tmp_path / 'saved'}"
    nothing = ONE.replace("7", "150")
    assert search(nothing, *arguments).code == 0
    assert "before a change" not in search(nothing, *arguments).err
    assert "before a change to" in search(ONE, *arguments).err
    assert "the kernel. Pass" in search(ONE.replace("==", ">"), *arguments).err
    restarted = search(ONE.replace("==", ">"), *arguments, "--if-changed=restart")
    assert (restarted.code, len(restarted.out.splitlines())) == (0, 192)
    assert "needs --checkpoint" in search(ONE, "--if-changed=reuse").err


def test_a_comment_in_a_kernel_is_no_change_but_the_type_of_a_parameter_is(search, tmp_path) -> None:
    source = "import zlb\n@zlb.kernel\ndef k(n: int, word: str) -> bool:\n    return n == len(repr(word))\n"
    arguments = "--range=:10", "--all", "--param=word=a", f"--checkpoint={tmp_path / 'saved'}"
    assert search(source, *arguments).integers == [3]
    assert search(source.replace("))", "))  # with its quotes"), *arguments).integers == [3]
    assert "before a change to" in search(source.replace("word: str", "word: bytes"), *arguments).err


def test_a_file_may_have_a_kernel_of_words(submit, tmp_path) -> None:
    source = (
        "import zlb\n@zlb.kernel\ndef long(word: bytes, size: int) -> bool:\n    return count(word) > size\n"
        "def count(word):\n    return len(word)\n"
    )
    (tmp_path / "long.py").write_text(source)
    (tmp_path / "words").write_text("a\nlonger\nb\n")
    answer = submit(f"--algo={tmp_path}/long.py", f"--words={tmp_path}/words", "--param=size=3", "--local=1")
    assert (answer.code, answer.integers) == (0, [2]), answer.err
    (tmp_path / "long.py").write_text(source.replace("> size", "// size"))
    answer = submit(f"--algo={tmp_path}/long.py", f"--words={tmp_path}/words", "--param=size=0", "--local=1")
    assert answer.code == 6
    assert "kernel long failed: ZeroDivisionError" in answer.err and 'long.py", line 4' in answer.err
