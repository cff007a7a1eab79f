"""The files of a call that exist only as blobs, as on their way to a keeper and from it."""

from zlb.store.blobs import Blob
from zlb.workspace.inputs.input_files import CallFiles
from zlb.workspace.parts import ProjectParts


class PackedFiles(CallFiles):
    """The files of a call as the submitter has packed them, for its own directory."""

    packed: tuple[Blob, ...] = ()

    def pack(
        self, directory: str, keeps_failed: bool = False, project: ProjectParts | None = None
    ) -> tuple[Blob, ...]:
        return self.packed

    @property
    def blobs(self) -> list[Blob]:
        return list(self.packed)
