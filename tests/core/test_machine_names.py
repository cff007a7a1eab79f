"""Names of machines for people."""

import pytest

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.machine_names import NamedMachine, name_after_host, name_nodes, resolve_machine
from zlb.drivers.random_names import choose_machine_name

A, B = "a" * 16, "b" * 16
LAB = NamedMachine(A, "brave-otter", "Lab1.example.org")


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("Anns_Laptop.local", "anns-laptop"),
        ("--a\x1b[2J--", "a-2j"),
        ("x" * 31 + "-y", "x" * 31),
        ("localhost.localdomain", ""),
        ("10.0.0.7", ""),
        ("计算机", ""),
    ],
)
def test_a_host_name_becomes_a_valid_member_name(host, name):
    assert name_after_host(host) == name


def test_only_a_useless_host_name_is_replaced_by_a_random_one(monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "lab1.example.org")
    assert choose_machine_name() == "lab1"
    monkeypatch.setattr("socket.gethostname", lambda: "localhost")
    assert "-" in choose_machine_name()


@pytest.mark.parametrize("text", ["brave-otter", "LAB1", "lab1.example.org", LAB.full_name, f"x.{A}.p-1"])
def test_each_name_of_a_machine_is_accepted(text):
    assert resolve_machine(text, [LAB, LAB, NamedMachine(B, "lab10")]) == LAB


def test_an_empty_name_does_not_match_an_unknown_host():
    assert resolve_machine("", [NamedMachine(B, "lab10")]) is None


@pytest.mark.parametrize("other", [NamedMachine(B, "lab1"), NamedMachine(B, "other", "lab1")])
def test_an_ambiguous_name_is_refused_with_names_that_work(other):
    with pytest.raises(ZlbError) as caught:
        resolve_machine("lab1", [LAB, other])
    assert caught.value.exit_code is ExitCode.USAGE
    choices = humanize.shorten(str(caught.value)).partition("write ")[2].split(" or ")
    assert [resolve_machine(choice, [LAB, other]) for choice in choices] == [LAB, other]


def test_a_host_name_cannot_imitate_a_full_name():
    assert resolve_machine(LAB.full_name, [NamedMachine(B, "brave-otter", LAB.full_name)]) is None


def test_a_screen_adds_only_what_tells_machines_apart():
    def show(*hosts):
        return list(name_nodes(dict(hosts)).values())

    assert show((f"pi.{A}.p-1", "pi"), (f"pi.{A}.p-2", ""), (f"pi-2.{B}.p-1", "pi")) == ["pi", "pi", "pi-2"]
    assert show((f"pi.{A}.p-1", "pi"), (f"pi.{B}.p-1", "pi")) == [f"pi.{A}", f"pi.{B}"]
    assert show((f"otter.{A}.p-1", "lab\x1b.org"), ("p-1", "")) == [r"otter (lab\x1b)", "p-1"]
