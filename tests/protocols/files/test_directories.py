"""Directories kept in numbered files: they behave as on any UNIX, and a crash at any request does no harm."""

import errno
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from zlb.core import files
from zlb.core.files import Attributes, FileKind, FileResult, Handle, Listing, Operation
from zlb.files.numbered_files import NumberedFiles
from zlb.protocols.files import directories
from zlb.protocols.files.directories import Directories, Steps


@pytest.fixture
def storage(memory_path: Path) -> Iterator[NumberedFiles]:
    opened = NumberedFiles(memory_path)
    yield opened
    opened.close()


class Tree:
    """A directory server whose file server answers at once."""

    def __init__(self, storage: NumberedFiles, caches: bool = True) -> None:
        self.storage, self.directories = storage, Directories(caches)
        self.asked: list[Operation] = []

    def do(self, operation: Operation, steps_max: int = 1 << 20) -> FileResult | None:
        """Do it; the server dies before it asks for more than `steps_max`."""
        return self.run(self.directories.perform(operation), steps_max)

    def run(self, steps: Steps[FileResult | None], steps_max: int = 1 << 20) -> FileResult | None:
        self.asked = []
        try:
            question = next(steps)
            while len(self.asked) < steps_max:
                self.asked.append(question)
                question = self._answer(steps, question)
            raise Died
        except StopIteration as end:
            result: FileResult | None = end.value
            return result

    def _answer(self, steps: Steps[FileResult | None], question: Operation) -> Operation:
        try:
            result = self.storage.perform(question)
        except OSError as error:
            return steps.throw(error)
        return steps.send(result)

    def find(self, path: bytes) -> Attributes:
        found = self.do(files.Lookup(path))
        assert isinstance(found, Attributes)
        return found

    def names(self, path: bytes = b"") -> list[bytes]:
        found = self.do(files.ListDirectory(path, b"", 2000))
        assert isinstance(found, Listing)
        return [entry.name for entry in found.entries]

    def numbers(self) -> list[int]:
        listing = self.storage.perform(files.ListDirectory(b"", b"", 2000))
        assert isinstance(listing, Listing)
        return [entry.attributes.handle.number for entry in listing.entries]

    def create(self, path: bytes) -> Handle:
        found = self.do(files.CreateFile(path, True))
        assert isinstance(found, Attributes)
        return found.handle

    def fails(self, operation: Operation) -> str:
        with pytest.raises(OSError) as caught:
            self.do(operation)
        return errno.errorcode[caught.value.errno or 0]

    def walk(self, path: bytes = b"") -> Iterator[tuple[bytes, Attributes]]:
        """All that has a name; each name must have its file."""
        listing = self.do(files.ListDirectory(path, b"", 2000))
        assert isinstance(listing, Listing)
        for entry in listing.entries:
            yield path + b"/" + entry.name, self.find(path + b"/" + entry.name)
            if entry.attributes.kind is FileKind.DIRECTORY:
                yield from self.walk(path + b"/" + entry.name)


class Died(Exception):
    pass


def test_restarted_server_finds_everything(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    for path in (b"a", b"a/b", b"a/b/d"):
        tree.do(files.MakeDirectory(path))
    handle = tree.create(b"a/b/c")
    again = Tree(storage)
    assert again.find(b"a/b/c").handle == handle
    assert again.find(b"/a/b/d/../../b/./c").handle == handle
    assert again.find(b"../..").handle == again.find(b"").handle
    assert again.names(b"a/b") == [b"c", b"d"]


def test_moved_directory_has_a_new_parent(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    for path in (b"a", b"b", b"a/c"):
        tree.do(files.MakeDirectory(path))
    tree.do(files.RenameFile(b"a/c", b"b/d", tree.find(b"a/c").handle))
    assert Tree(storage).find(b"b/d/..").handle == tree.find(b"b").handle


def test_open_reads_one_directory_for_each_name(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    for path in (b"a", b"a/b"):
        tree.do(files.MakeDirectory(path))
    tree.create(b"a/b/c")
    again = Tree(storage)
    again.find(b"/a/b/c")
    assert [type(asked).__name__ for asked in again.asked] == [
        "Lookup",  # the root, once in the life of the server
        "ReadFile",
        "ReadFile",
        "ReadFile",
        "GetAttributes",
    ]
    again.find(b"/a/b/c")
    assert [type(asked).__name__ for asked in again.asked] == ["GetAttributes"]


def test_errors_are_those_of_unix(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    tree.do(files.MakeDirectory(b"d"))
    handle, inner = tree.create(b"f"), tree.create(b"d/f")
    directory = tree.find(b"d").handle
    assert tree.fails(files.Lookup(b"x")) == "ENOENT"
    assert tree.fails(files.Lookup(b"f/x")) == "ENOTDIR"
    assert tree.fails(files.CreateFile(b"f", True)) == "EEXIST"
    assert tree.fails(files.MakeDirectory(b"f")) == "EEXIST"
    assert tree.fails(files.RemoveName(b"d", False)) == "EISDIR"
    assert tree.fails(files.RemoveName(b"f", True)) == "ENOTDIR"
    assert tree.fails(files.RemoveName(b"d", True)) == "ENOTEMPTY"
    assert tree.fails(files.RemoveName(b"f", False, inner)) == "ESTALE"
    assert tree.fails(files.RenameFile(b"d", b"d/x", directory)) == "EINVAL"
    assert tree.fails(files.RenameFile(b"f", b"d", handle)) == "EISDIR"
    assert tree.fails(files.LinkFile(b"d", b"e")) == "EPERM"
    assert tree.fails(files.MakeDirectory(b"/")) == "EBUSY"
    assert tree.fails(files.Lookup(b"x" * 256)) == "ENAMETOOLONG"


def test_file_with_two_names_survives_the_loss_of_one(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    handle = tree.create(b"f")
    tree.do(files.LinkFile(b"f", b"g"))
    tree.do(files.RemoveName(b"f", False))
    assert tree.find(b"g").handle == handle


def test_removed_file_is_gone_from_the_file_server(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    handle = tree.create(b"f")
    tree.do(files.RemoveName(b"f", False))
    with pytest.raises(OSError):
        storage.perform(files.GetAttributes(handle))


def test_files_without_a_name_are_removed_after_a_while(
    storage: NumberedFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    tree = Tree(storage)
    tree.do(files.MakeDirectory(b"d"))
    kept, linked = tree.create(b"d/kept"), tree.create(b"f")
    tree.do(files.LinkFile(b"f", b"g"))
    for name in (b"f", b"g"):
        tree.do(files.RemoveName(name, False))
    with suppress(Died):
        tree.do(files.CreateFile(b"lost", True), 1)  # the server dies before the file has its name
    lost = tree.numbers()
    tree.run(Directories().remove_nameless())
    assert tree.numbers() == lost  # they are young: a request of a dead server may be under way
    monkeypatch.setattr(directories, "NAMELESS_NS", 0)
    tree.run(Directories().remove_nameless())
    assert len(tree.numbers()) == len(lost) - 2
    assert linked.number not in tree.numbers()
    assert tree.find(b"d/kept").handle == kept


def test_temporary_files_expire(storage: NumberedFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    tree = Tree(storage)
    kept, partial = tree.create(b"kept"), tree.create(b".zlb-0123456789abcdef.part")
    tree.run(Directories().remove_nameless())
    assert partial.number in tree.numbers()
    monkeypatch.setattr("zlb.core.limits.PARTIAL_FILE_KEPT_NS", -(10**12))
    tree.run(Directories().remove_nameless())
    assert partial.number not in tree.numbers() and kept.number in tree.numbers()


def test_large_directory(storage: NumberedFiles) -> None:
    tree = Tree(storage)
    names = [b"%05d" % number + b"x" * 250 for number in range(0, 3000, 7)]
    for name in names:
        tree.create(name)
    for name in names[::2]:
        tree.do(files.RemoveName(name, False))
    assert Tree(storage).names() == names[1::2]


@pytest.mark.parametrize("survivor", [b"f", b"d/g"])
@pytest.mark.parametrize("directory", [False, True])
def test_rename_that_broke_off_anywhere_can_be_undone_or_finished(
    memory_path: Path, survivor: bytes, directory: bool
) -> None:
    """The server and its client die after each request in turn; then somebody removes one of the names."""
    is_over = False
    for steps_max in range(99):
        storage = NumberedFiles(Path(mkdtemp(dir=memory_path)))
        tree = Tree(storage)
        tree.do(files.MakeDirectory(b"d"))
        for path in (b"f", b"d/g"):
            tree.do(files.MakeDirectory(path) if directory else files.CreateFile(path, True))
        handle = tree.find(b"f").handle
        with suppress(Died):
            tree.do(files.RenameFile(b"f", b"d/g", handle), steps_max)
            is_over = True
        tree = Tree(storage)
        found = {path: found.handle for path, found in tree.walk() if path != b"/d"}
        assert handle in found.values() and b"/d/g" in found
        if len(found) == 2:
            tree.do(files.RemoveName(b"f" if survivor == b"d/g" else b"d/g", directory))
            assert tree.find(survivor).handle == found[b"/" + survivor]
        storage.close()
        if is_over:
            break
    assert steps_max > 5


NAMES = st.sampled_from([b"a", b"b", b"a/a", b"a/b", b"b/a", b"a/a/a"])
CHANGES = st.one_of(
    st.builds(files.CreateFile, NAMES, st.booleans()),
    st.builds(files.MakeDirectory, NAMES),
    st.builds(files.RemoveName, NAMES, st.booleans()),
    st.builds(files.LinkFile, NAMES, NAMES),
    st.tuples(NAMES, NAMES),
)


@pytest.mark.slow
@settings(max_examples=50, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(
    changes=st.lists(st.tuples(CHANGES, st.one_of(st.just(99), st.integers(0, 9))), max_size=15),
    caches=st.booleans(),
)
def test_every_name_has_its_file_wherever_the_server_died(
    changes: list[tuple[Operation | tuple[bytes, bytes], int]],
    caches: bool,
    memory_path: Path,
) -> None:
    storage = NumberedFiles(Path(mkdtemp(dir=memory_path)))
    tree = Tree(storage, caches)
    for change, steps_max in changes:
        try:
            if isinstance(change, tuple):
                change = files.RenameFile(*change, tree.find(change[0]).handle)
            tree.do(change, steps_max)
        except OSError:
            pass
        except Died:
            tree = Tree(storage, caches)
        seen = dict(tree.walk())
        assert dict(Tree(storage).walk()).keys() == seen.keys()
    storage.close()
