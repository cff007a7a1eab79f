"""The ways to run the same work. Each is compared with the oracle, a shell or plain Python."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Mode:
    """Where work runs, and whether its submitter waits for it."""

    peer: str = ""
    """The grid's only peer: `own` is on the submitter's machine, `far` does not see its files, and `shared` does."""
    twin: str = ""
    """For a detached mode: the attached mode that must give the same results and warnings."""
    by_previous_release: bool = False
    """Whether the previous release makes the first submission."""

    @property
    def is_detached(self) -> bool:
        return bool(self.twin)


MODES = {
    "no-grid": Mode(),
    "own-peer": Mode("own"),
    "far-peer": Mode("far"),
    "shared-peer": Mode("shared"),
    "detached": Mode(twin="no-grid"),
    "own-keeper": Mode("own", twin="own-peer"),
    "far-keeper": Mode("far", twin="far-peer"),
    "shared-keeper": Mode("shared", twin="shared-peer"),
    "upgraded": Mode(by_previous_release=True),
    "upgraded-detached": Mode(twin="no-grid", by_previous_release=True),
}
