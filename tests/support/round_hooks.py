"""The surroundings of a `PageWriter` that a test drives without a map."""

from zlb.jobs.stored.result_store import RoundHooks


def make_hooks(room: int) -> RoundHooks:
    """Return those of a round that always has `room` bytes left, and no inputs to release."""
    return RoundHooks(
        measure_room=lambda: room,
        on_full=lambda: None,
        release_inputs=lambda numbers: 0,
        on_committed=lambda: None,
    )
