"""The real tools complain of missing programs and files in other languages."""

import os
import subprocess

import pytest

from tests.support.commands import zlb_run
from tests.support.skips import require_command
from zlb.commands.worker.missed_paths import list_missed
from zlb.commands.worker.missing_programs import ProgramNeeds, ProgramWatch, pack_names
from zlb.commands.worker.stderr_language import to_english

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def locales(tmp_path_factory):
    folder = tmp_path_factory.mktemp("locales")
    for charset in ("UTF-8", "ISO-8859-1"):
        require_command("localedef", "-i", "de_DE", "-f", charset, f"{folder}/de_DE.{charset}")
    return str(folder)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("language", "charset"),
    [*((name, "UTF-8") for name in ("en", "de", "fr", "es", "ru", "ja", "zh_CN")), ("de", "ISO-8859-1")],
)
def test_complaints_are_understood(language, charset, locales):
    variables = {
        "PATH": os.environ["PATH"],
        "LOCPATH": locales,
        "LANG": f"de_DE.{charset}",
        "LANGUAGE": language,
    }

    def complain(line):
        ended = subprocess.run(line, shell=True, env=variables, input=b"1", capture_output=True, check=False)
        return to_english(ended.stderr, variables)

    watch = ProgramWatch(ProgramNeeds((("", pack_names(["mytool"])),)), os.environ["PATH"])
    for starter in ("xargs", "env", "nice", "timeout 9", "nohup", "stdbuf -oL"):
        assert watch.find_missed(complain(f"{starter} mytool")).message == "mytool: command not found", (
            starter
        )
    assert not watch.find_missed(complain("cat mytool; ls mytool"))
    for tool in ("cat", "ls", "head", "sort", "find"):
        assert "/no where/a" in list_missed(complain(f"{tool} '/no where/a'")), tool


def test_an_item_that_misses_a_program_on_a_peer_runs_at_home(far, locales, directory, monkeypatch):
    tool = directory.parent / "bin/mytool"
    tool.parent.mkdir()
    tool.write_text('#!/bin/sh\nseq "$1"\n')
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", str(tool.parent), prepend=os.pathsep)
    german = "--env", f"LOCPATH={locales}", "--env", "LC_ALL=de_DE.UTF-8"
    ended = zlb_run(*far.option, *german, "--project", "echo {} | xargs mytool | wc -l", ":::", "20")
    assert (ended.code, ended.out) == (0, "20\n"), ended.err
