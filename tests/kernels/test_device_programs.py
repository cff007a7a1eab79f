"""Compiling in the background."""

import threading

import pytest

from tests.support.waiting import ENOUGH_S, wait_until
from zlb.kernels.devices import programs
from zlb.kernels.devices.interface import Program

SLOW, QUICK, BROKEN = (Program(name, "", 0, ()) for name in ("slow", "quick", "broken"))


class Compiler:
    def __init__(self):
        self.may_finish = threading.Event()
        self.compiled = []

    def compile(self, program):
        if program == BROKEN:
            raise ValueError("it is broken")
        assert program != SLOW or self.may_finish.wait(ENOUGH_S)
        self.compiled.append(program)
        return program.name


def test_a_needed_program_does_not_wait_behind_those_for_later(monkeypatch):
    monkeypatch.setattr(programs, "THREADS_MAX", 1)
    compiler = Compiler()
    known = programs.Programs(compiler)
    assert not known.request(SLOW) and not known.request(QUICK)
    assert known.get(QUICK) == "quick" and known.request(QUICK)
    compiler.may_finish.set()
    wait_until(lambda: known.request(SLOW))
    assert known.get(SLOW) == "slow" and compiler.compiled == [QUICK, SLOW]


def test_an_error_is_raised_where_the_program_is_needed():
    known = programs.Programs(Compiler())
    wait_until(lambda: known.request(BROKEN))
    with pytest.raises(ValueError, match="it is broken"):
        known.get(BROKEN)


def test_the_program_that_was_used_least_recently_is_dropped(monkeypatch):
    monkeypatch.setattr(programs, "PROGRAMS_MAX", 2)
    compiler = Compiler()
    known = programs.Programs(compiler)
    for text in "abacab":
        known.get(QUICK._replace(text=text))
    assert [program.text for program in compiler.compiled] == list("abcb")
