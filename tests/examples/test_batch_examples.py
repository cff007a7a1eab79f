"""The examples of batch work, on generated data: a folder of audio, a parameter sweep and a pool."""

import os
import random
import runpy
import subprocess
import sys
import wave
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import mean

import pytest

from tests.support.skips import needs_file_modes, needs_programs

pytestmark = pytest.mark.slow
Run = Callable[..., str]


@pytest.fixture
def run(environment: dict[str, str], tmp_path: Path) -> Iterator[Run]:
    """Run a command in `tmp_path` with zlb on the PATH, and return its output. It must leave the user no job."""
    path = os.pathsep.join([str(Path(sys.executable).parent), environment["PATH"]])
    home = tmp_path / "home"
    home.mkdir()
    env = {name: value for name, value in environment.items() if not name.startswith(("ZLB_", "XDG_"))}
    env |= {"PATH": path, "HOME": str(home)}
    yield lambda *command: subprocess.check_output(command, cwd=tmp_path, env=env, text=True, timeout=240)
    left = [file for file in home.rglob("*") if not file.is_dir()]
    assert all("locks" in file.parts for file in left)  # by which all runs of an account share its cores


def write_noise(path: Path) -> None:
    with wave.open(str(path), "wb") as sound:
        sound.setparams((1, 2, 44_100, 0, "NONE", ""))
        sound.writeframes(random.Random(path.name).randbytes(8_000))


@needs_programs("flac")
@needs_file_modes
def test_audio_is_converted_losslessly_and_once(root: Path, run: Run, tmp_path: Path) -> None:
    album = tmp_path / "my album"
    album.mkdir()
    write_noise(album / "intro.wav")
    write_noise(album / "it's live.wav")
    run(root / "examples/convert_audio.sh", album.name)
    converted_at = (album / "intro.flac").stat().st_mtime_ns

    write_noise(album / "-encore.wav")
    run(root / "examples/convert_audio.sh", album.name)
    assert (album / "intro.flac").stat().st_mtime_ns == converted_at
    for name in ("intro", "it's live", "-encore"):
        run("flac", "--silent", "--decode", "--force", "-o", "decoded.wav", album / f"{name}.flac")
        assert (tmp_path / "decoded.wav").read_bytes() == (album / f"{name}.wav").read_bytes()


def test_sweep_reports_what_a_loop_computes(root: Path, run: Run) -> None:
    script = root / "examples/parameter_sweep.py"
    run(sys.executable, script, "submit")
    run("zlb", "wait", "sweep.db", "--state-dir", "sweep-state")
    header, _, *rows = [line.split() for line in run(sys.executable, script, "report").splitlines()]

    evaluate = runpy.run_path(str(script))["evaluate"]
    assert [row[0] for row in rows] == ["1", "3", "5"]
    assert len(header) == 4
    for degree, *errors in rows:
        for penalty, error in zip(header[1:], errors, strict=True):
            expected = mean(evaluate((int(degree), float(penalty), seed))["error"] for seed in range(4))
            assert float(error) == round(expected, 3)


def test_pool_program_differs_by_one_line(root: Path, run: Run, tmp_path: Path) -> None:
    script = root / "examples/pool_primes.py"
    original = script.read_text().replace("from zlb import Pool  # was: ", "")
    assert "zlb" not in original
    (tmp_path / "original.py").write_text(original)
    assert run(sys.executable, script) == run(sys.executable, "original.py") == "9592\n"
