"""Which modules of a program travel to peers with its functions."""

from zlb.calls.packing.own_modules import ModulePacker


def test_modules_travel_that_others_import_and_not_those_that_they_mention(tmp_path, monkeypatch):
    first, second, third = names = [f"part_{number}" for number in range(3)]
    for name in names:
        (tmp_path / f"{name}.py").write_text("")
    (tmp_path / f"{first}.py").write_text(f"from {second} import add\n\n# better than {third}\n")
    monkeypatch.syspath_prepend(tmp_path)
    packed = ModulePacker().pack(first.encode())
    assert [name in packed for name in names] == [True, True, False]
