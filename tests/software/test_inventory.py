"""Which files make a package, and when its digest changes."""

from pathlib import Path
from zipfile import ZipFile

from tests.support.wheels import make_wheel
from zlb.software.packages import contents
from zlb.software.packages.inventory import FileGroup, Inventory
from zlb.software.packages.other_platforms import PlatformChoice
from zlb.software.packages.stand_ins import list_entrances
from zlb.software.supply import read_platform


def test_a_remembered_digest_notices_an_edit_and_a_new_mode(tmp_path, monkeypatch):
    monkeypatch.setattr(contents, "is_settled", lambda _: True)
    file = tmp_path / "a.py"
    digests = set()
    for text, mode in (("a", 0o644), ("ab", 0o644), ("ab", 0o755)):
        file.write_text(text)
        file.chmod(mode)
        digests.add(contents.measure_files({"site/a.py": str(file)})[0])
    assert len(digests) == 3
    monkeypatch.delattr(contents, "_hash_contents")
    assert contents.measure_files({"site/a.py": str(file)})[0] in digests


def test_of_the_systems_packages_the_named_pure_ones_go_as_files(tmp_path):
    site = tmp_path / "system/lib/python3/site-packages"
    installers = {"apple": "pip", "pear": "conda", "unused": "pip", "plain": "", "fast": "", "linked": ""}
    for name, installer in installers.items():
        with ZipFile(make_wheel(tmp_path, name, "1")) as wheel:
            wheel.extractall(site)
        (site / f"{name}-1.dist-info/INSTALLER").write_text(installer)
        if not installer:  # as in Debian
            (site / f"{name}-1.dist-info/RECORD").unlink()
    (site / "fast-1.dist-info/top_level.txt").write_text("fast\n_fast\n")
    (site / "_fast.abi3.so").touch()
    (site / "linked").mkdir()
    (site / "linked/data").symlink_to(tmp_path)
    groups = Inventory([str(site)], installers.keys() - {"unused"}).groups
    choice = PlatformChoice(groups, read_platform(), "3.11", tmp_path)
    modules = [Path(group.files[f"site/{group.name}.py"]) for group in choice.groups]
    assert modules == [site / "apple.py", site / "pear.py", site / "plain.py"]
    assert choice.managed == ["fast==1", "linked==1"]


def test_a_link_stays_behind_only_if_no_package_has_files_behind_it(tmp_path):
    site = tmp_path / "env/lib/python3/site-packages"
    site.mkdir(parents=True)
    (tmp_path / "env/pyvenv.cfg").touch()
    with ZipFile(make_wheel(tmp_path, "apple", "1")) as wheel:
        wheel.extractall(tmp_path / "real")
    (tmp_path / "real/stray").mkdir()
    for entry in (tmp_path / "real").iterdir():
        (site / entry.name).symlink_to(entry)
    inventory = Inventory([str(site)])
    assert list(inventory.staying) == ["stray"]
    assert "site/apple-1.dist-info/METADATA" in inventory.groups[0].files


def test_the_entrances_of_a_package_spare_its_namespace():
    names = "site/lab/a/__init__.py", "site/lab/a/b.py", "site/_c.abi3.so", "site/a.libs/d.so", "bin/e"
    files = dict.fromkeys(names, "")
    assert list_entrances(FileGroup("a", files)) == ("bin/e", "site/_c.py", "site/lab/a/__init__.py")
    assert list_entrances(FileGroup("a", files | {"site/a.pth": ""})) == ()
