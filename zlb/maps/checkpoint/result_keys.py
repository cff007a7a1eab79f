"""Turns the result of a call into a row of a checkpoint, in the program that has made the call or in a later one."""

import os
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct

from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.program.submitter.digests import RowDigest, combine_key
from zlb.maps.checkpoint.store import NewRow
from zlb.maps.checkpoint.stored_values import dump_result
from zlb.maps.checkpoint.watched_inputs import describe_files
from zlb.workspace.inputs.input_files import File, FileSnapshot, find_renewed, locate_file, restore_file


class InputFile(Struct, array_like=True):
    """A `File` among the arguments, as it was when the call was made."""

    path: str
    name: str
    is_writable: bool
    digest: bytes
    signatures: list[tuple[str, tuple[int, ...]]]
    """Of each regular file in it."""

    @classmethod
    def describe(cls, file: File, snapshot: FileSnapshot) -> InputFile:
        return cls(locate_file(file), file.name, file.writable, snapshot.digest, snapshot.sign_others(()))

    def digest_after(self, outputs: Collection[str]) -> bytes:
        """Return its present digest if it has changed only in the call's own `outputs`; otherwise the earlier one."""
        file = restore_file(self.path, self.name, self.is_writable)
        renewed = find_renewed(file, self.signatures, outputs)
        return renewed.digest if renewed else self.digest


class ResultKey(Struct, array_like=True):
    """A `RowDigest` without the contents of its files. Detached jobs store it, so fields are only appended."""

    values: bytes
    order: bytes
    files: Sequence[InputFile] = ()
    named_files: Sequence[Sequence[str]] = ()
    """As `describe_files` has found them."""
    texts: Sequence[str] = ()
    """The strings among the arguments, to which `named_files` refer. Without a project, empty if none names a file."""

    @classmethod
    def from_digest(cls, digest: RowDigest, directory: str) -> ResultKey:
        if not (digest.files or digest.texts):
            return cls(digest.values, digest.order)
        files = [InputFile.describe(file, snapshot) for file, snapshot in digest.files]
        named_files = describe_files(directory, digest.texts)
        texts = list(digest.texts) if named_files else []
        return cls(digest.values, digest.order, files, named_files, texts)

    def make_row(self, number: int, data: bytes, outputs: Collection[str]) -> NewRow:
        """The row has the key that the next run will look for, also if the call has changed its own input."""
        if not (self.files or self.named_files):
            return NewRow(number, self.values + self.order, data, ())
        key = combine_key(self.values, [file.digest_after(outputs) for file in self.files])
        own = {str(index) for index, text in enumerate(self.texts) if os.path.normpath(text) in outputs}
        inputs = [record for record in self.named_files if record[-1] not in own]
        return NewRow(number, key + self.order, data, inputs)


def make_rows(
    keys: Mapping[int, ResultKey | None],
    unpacked: Unpacked,
    classes: Mapping[str, type],
    outputs: Sequence[str],
) -> dict[int, NewRow]:
    """Return what a checkpoint stores of a delivery. Both dicts are by item number, and `keys` has all of its calls."""
    rows = {}
    for index, (number, key) in enumerate(keys.items()):
        if key and index not in unpacked.errors:
            rows[number] = key.make_row(number, dump_result(unpacked.values[index], classes), outputs)
    return rows
