"""Reading `Grid(requirements=…)`: lists, files and "auto"."""

import os
import subprocess
import sys
from zipfile import ZipFile

import pytest

from tests.support.wheels import make_wheel
from zlb.calls.packing.requirements import read_requirements


def test_a_list_is_normalised_and_never_includes_zlb():
    given = ["Pear_Tree >= 1", "apple[red]==2; os_name == 'nt'", "pear-tree>=1", "ZLB==0.2"]
    assert read_requirements(given) == ('apple[red]==2; os_name == "nt"', "pear-tree>=1")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_a_file_may_have_comments_and_continuations(tmp_path, encoding):
    path = tmp_path / "requirements.txt"
    path.write_bytes("# café\r\n\r\napple==1  # via -r x\r\npear \\\r\n\t==2\\".encode(encoding))
    assert read_requirements(path) == read_requirements(str(path)) == ("apple==1", "pear==2")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("--target=elsewhere", "--target is an installer option"),
        ("-r other.txt", "-r is an installer option"),
        ("apple==1 \\\n --hash=sha256:00", "--hash is an installer option"),
        ("apple=1", "not a valid requirement"),
        ("apple pear", "not a valid requirement"),
        ("../apple", "not a valid requirement"),
        ("requirements.txt", "names a file"),
        ("apple @ file:///a\x1b[2J", "control character"),
    ],
)
def test_errors_name_the_line_and_the_cause(tmp_path, text, cause):
    (tmp_path / "list").write_text(f"pear\n{text}\n")
    with pytest.raises(ValueError, match=f"list: line 2: .*{cause}"):
        read_requirements(tmp_path / "list")
    with pytest.raises(ValueError, match=f"^requirements: .*{cause}"):
        read_requirements([text])


@pytest.mark.parametrize("given", ["apple==1", "", True, [1], b"apple", {"apple": "1"}])
def test_other_arguments_are_explained(given):
    with pytest.raises((TypeError, ValueError), match="takes a list of"):
        read_requirements(given)


SCRIPT = """
import apple
from zlb.calls.packing.requirements import read_requirements

def work():
    import helper, absent

print(*read_requirements("auto"))
"""


@pytest.mark.slow
def test_auto_pins_imports_and_their_dependencies(tmp_path):
    site = tmp_path / "site-packages"
    needs = "seed", "unused; extra == 'big'", "native; os_name != 'x'"
    for wheel in [("apple", "1+cpu", *needs), ("seed", "2"), ("pear", "3"), ("unused", "1"), ("native", "1")]:
        with ZipFile(make_wheel(tmp_path, *wheel)) as archive:
            archive.extractall(site)
    (tmp_path / "helper.py").write_text("def f():\n from pear import VERSION\n from .unused import x\n")
    environment = os.environ | {"PYTHONPATH": str(site)}
    output = subprocess.check_output([sys.executable, "-c", SCRIPT], cwd=tmp_path, env=environment, text=True)
    assert output.split() == ["apple==1", "pear==3", "seed==2"]
