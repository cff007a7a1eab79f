"""The two forms of a tracker's `--cluster`: ids with endpoints, or only the names of a grid's machines."""

from zlb.cli.options.types import MachineNameType, MembersType, TextType
from zlb.core import endpoints
from zlb.core.ids import Endpoint, NodeId


class ClusterType(TextType[dict[NodeId, Endpoint] | list[NodeId]]):
    """`lab1,lab2,lab3`, or what `MembersType` reads."""

    name = "member,…"

    def parse(self, text: str) -> dict[NodeId, Endpoint] | list[NodeId]:
        pieces = endpoints.split(text)
        if not pieces or any(mark in text for mark in "=:."):
            return MembersType().parse(text)
        names = [NodeId(MachineNameType().parse(piece)) for piece in pieces]
        for name in names:
            if names.count(name) > 1:
                raise ValueError(f"{name} is named twice")
        return names
