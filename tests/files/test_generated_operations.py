"""Where fsspec's local files and coreutils agree, zlb agrees or refuses. It changes no file that neither would.

`--file-seeds FIRST:END` tries other sequences.
"""

import glob
import os
import random
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import chdir, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import fsspec.generic
import pytest

from tests.files.operations import CHANGES, HOME, NAMES, OTHER, OWN, QUESTIONS, draw_operation

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: needs GNU coreutils"),
]
STEPS = 10
DIRECTORY = ()
"""In a tree, a file is its bytes, and a link is its text."""


class Outcome(NamedTuple):
    answer: bytes | None
    """None for a refusal."""
    tree: dict


def read_tree(top, prefix=""):
    tree = {}
    for entry in sorted(os.scandir(top), key=lambda entry: entry.name):
        path = prefix + entry.name
        if entry.is_symlink():
            tree[path] = os.readlink(entry)
        elif entry.is_dir():
            tree |= {path: DIRECTORY} | read_tree(entry, f"{path}/")
        else:
            tree[path] = Path(entry).read_bytes()
    return tree


def write_tree(top, tree):
    """Change only what differs, because the servers keep their directories open."""
    present = read_tree(top)
    for path, content in reversed(present.items()):
        if tree.get(path) != content:
            (shutil.rmtree if content == DIRECTORY else os.unlink)(top / path)
    for path, content in tree.items():
        if present.get(path) == content:
            continue
        if content == DIRECTORY:
            (top / path).mkdir()
        elif isinstance(content, str):
            (top / path).symlink_to(content)
        else:
            (top / path).write_bytes(content)


def draw_tree(rng):
    tree = {}
    for side in (OWN, OTHER, HOME):
        tree[side] = DIRECTORY
        for directory in ("r1", rng.choice(["r[1]", "r[12]"]), "v", f"v/{rng.choice(NAMES)}"):
            tree[f"{side}/{directory}"] = DIRECTORY
        paths = [path for path in tree if path.startswith(side)]
        for number, directory in enumerate(rng.choices(paths, k=13)):
            path = f"{directory}/{rng.choice(NAMES)}"
            target = rng.choice([*paths[1:], f"{side}/gone"])
            tree.setdefault(path, path.encode() if number < 9 else os.path.relpath(target, directory))
            paths += [path] * (number < 4)
    return tree


def drop_stray_links(top):
    """Moved links may leave their side or form circles, on which the oracles run wild. `test_links.py` has those."""
    links = {path for path, content in read_tree(top).items() if isinstance(content, str)}
    for link in sorted(links):
        target = os.path.relpath(os.path.realpath(top / link), top)
        has_links = any(other.startswith(f"{target}/") for other in links)
        if has_links or target.split("/")[0] != link.split("/")[0]:
            (top / link).unlink()
            links.remove(link)


def write(file):
    with file:
        file.write(b"new")


def roll_back(filesystem, path):
    """Write in the transaction of the same file system, named by options instead of a URL."""
    options = {name: value for name, value in filesystem.storage_options.items() if name in ("host", "port")}
    with suppress(InterruptedError), type(filesystem)(**options).transaction:
        write(filesystem.open(path, "wb"))
        raise InterruptedError


def within(directory, action):
    with chdir(directory):
        action()


def read(files):
    return b"".join(file.fs.cat_file(file.path) for file in files)


def names(paths):
    return "".join(f"{name}\n" for name in sorted(map(os.path.basename, paths)))


def run_python(operation, filesystem, top, urls=None):
    paths = [repr(place.spell(top, urls)) for place in operation.places]
    rsync = partial(fsspec.generic.rsync, inst_kwargs={"default_method": "generic"})
    variables = {"fs": filesystem, "rsync": rsync if urls else fsspec.generic.rsync}
    variables |= {"open_files": fsspec.open_files, "write": write, "read": read, "names": names}
    variables |= {"roll_back": roll_back, "within": within, "literal": str if urls else glob.escape}
    try:
        answer = eval(operation.expression.format(*paths), variables)
    except (OSError, ValueError) if urls else Exception:  # noqa: B030 - local files have no mv of lists
        return Outcome(None, read_tree(top))
    answer = answer if isinstance(answer, bytes) else str(answer).encode()
    return Outcome(answer if operation.is_question else b"", read_tree(top))


def run_shell(line, top):
    ended = subprocess.run(["bash", "-c", line], cwd=top, capture_output=True, check=False)
    return Outcome(None if ended.returncode else ended.stdout, read_tree(top))


def list_changes(before, after):
    return {path: after.get(path) for path in before | after if before.get(path) != after.get(path)}


def find_surplus(before, ours, local, shell):
    """Return the existing paths that only zlb has changed."""
    changed = list_changes(before, ours.tree).keys() & before.keys()
    return changed - list_changes(before, local.tree).keys() - list_changes(before, shell.tree).keys()


def judge(before, ours, local, shell):
    if find_surplus(before, ours, local, shell):
        return "WRONG"
    if ours.answer is None:
        return "equal" if local.answer is shell.answer is None else "refused"
    if ours in (local, shell):
        return "equal"
    return "WRONG" if local == shell else "undecided"


def name_difference(operation, before, outcomes, directories, said):
    """Return which documented difference this is, if any. Programs rely on these."""
    ours, local, shell = outcomes
    surplus = find_surplus(before, *outcomes)
    if surplus and all(isinstance(before[path], str) and path in ours.tree for path in surplus):
        if all(isinstance(ours.tree[path], str) for path in surplus):
            return "a link replaces a link"
        is_announced = "is replaced" in said or all(path.startswith(HOME) for path in surplus)
        if is_announced and surplus.isdisjoint(directories):
            return "a file replaces a link that leads to no directory"
    if operation.is_question or not local.answer is shell.answer is None:
        return None
    if not surplus:
        return "a copy or move is accepted, and replaces nothing"
    if operation.expression.startswith("fs.mv("):
        *sources, target = (os.path.normpath(place.path) + "/" for place in operation.places)
        moved = {before[path] for path in surplus if f"{path}/".startswith(tuple(sources))}
        is_named = all(f"{path}/".startswith((*sources, target)) for path in surplus)
        if is_named and moved <= set(ours.tree.values()):
            return "a move of several sources merges directories"
    return None


@pytest.fixture
def servers(start_server, memory_path, monkeypatch):
    top = memory_path / "zlb"
    for side in (OWN, OTHER):
        (top / side).mkdir(parents=True)
    with start_server(top / OWN) as own, start_server(top / OTHER) as other:
        monkeypatch.setattr("zlb.files.address.DEFAULT_PORT", int(other.rpartition(":")[2]))
        yield top, {OWN: own, OTHER: other}
    fsspec.get_filesystem_class("zlb").clear_instance_cache()


@pytest.mark.timeout(3600)
def test_generated_operations_act_on_what_they_name(servers, request, caplog):
    top, urls = servers
    remote, _ = fsspec.url_to_fs(urls[OWN])
    fsspec.generic.set_generic_fs("zlb", **remote.storage_options)
    for protocol in (None, "file"):
        fsspec.generic.set_generic_fs(protocol)
    copy = top.with_name("ref")
    copy.mkdir()
    verdicts, faults = Counter(), []
    for seed in range(*map(int, request.config.getoption("--file-seeds").split(":"))):
        rng = random.Random(seed)
        spellings = urls | {OTHER: rng.choice([urls[OTHER], "zlb://127.0.0.1"])}
        write_tree(top, draw_tree(rng))
        for step in range(STEPS):
            drop_stray_links(top)
            for side in (OWN, OTHER):
                if not any(path.is_dir() for path in (top / side).iterdir()):
                    (top / side / f"d{step}").mkdir()
            before = read_tree(top)
            directories = {path for path in before if (top / path).is_dir()}
            operation = draw_operation(rng, top, before)
            line = operation.line.format(*(place.quote() for place in operation.places))
            write_tree(copy, before)
            local = run_python(operation, fsspec.filesystem("file"), copy)
            write_tree(copy, before)
            shell = run_shell(line, copy)
            caplog.clear()
            ours = run_python(operation, remote, top, spellings)
            verdict = judge(before, ours, local, shell)
            if verdict == "WRONG":
                verdict = (
                    name_difference(operation, before, (ours, local, shell), directories, caplog.text)
                    or verdict
                )
            verdicts[verdict] += 1
            if verdict == "WRONG":
                links = {
                    path: text for path, text in before.items() if isinstance(text, str) and path in line
                }
                faults.append(f"seed {seed}: {operation.expression} | {line[:90]} | {links}")
                for name, outcome in {"zlb": ours, "fsspec": local, "shell": shell}.items():
                    faults.append(f"  {name}: {outcome.answer} {list_changes(before, outcome.tree)}")
    print(dict(verdicts), *faults, sep="\n")
    assert not verdicts["WRONG"]
    assert verdicts["equal"] > 3 * (verdicts["refused"] + verdicts["undecided"])


def test_every_operation_that_takes_a_path_is_drawn():
    drawn = " ".join(expression for _, expression, _ in CHANGES + QUESTIONS)
    own = fsspec.get_filesystem_class("zlb")
    methods = {name for name in vars(fsspec.AbstractFileSystem) if callable(vars(own).get(name))}
    assert {name for name in methods if f"fs.{name}(" not in drawn and name[0] != "_"} == {"unstrip_protocol"}
