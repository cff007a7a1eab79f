"""Dataclass fields that list their possible values. The generator draws from them, and the shrinker resets them."""

import dataclasses
from collections.abc import Iterator
from random import Random


def choice(simplest, *others, rate: float = 0.3, is_addition: bool = False):
    """Declare a field that takes one of `others` with the probability `rate`. Repeat a value to favour it.

    An addition has a generator of its own, so that the fixed seeds keep their other choices.
    """
    return dataclasses.field(
        default=simplest, metadata={"others": others, "rate": rate, "is_addition": is_addition}
    )


def flag(rate: float = 0.3):
    return choice(False, True, rate=rate)


def list_choices(kind) -> list[dataclasses.Field]:
    return [field for field in dataclasses.fields(kind) if field.metadata]


def draw_changes(kind, rng: Random) -> Iterator[dict]:
    """Yield a change for each field that is to differ from its simplest value."""
    for field in list_choices(kind):
        source = rng
        if field.metadata["is_addition"]:
            source = Random(f"{field.name} {hash(rng.getstate()[1])}")
        if source.random() < field.metadata["rate"]:
            yield {field.name: source.choice(field.metadata["others"])}


def list_changes(value) -> dict:
    """Return the fields that differ from their simplest values."""
    fields = list_choices(value)
    return {
        field.name: getattr(value, field.name)
        for field in fields
        if getattr(value, field.name) != field.default
    }
