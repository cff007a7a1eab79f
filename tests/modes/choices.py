"""Dataclass fields that list their possible values. The generator draws from them, and the shrinker resets them."""

import dataclasses
from collections.abc import Iterator
from random import Random


def choice(simplest, *others, rate: float = 0.3):
    """Declare a field that takes one of `others` with the probability `rate`. Repeat a value to favour it."""
    return dataclasses.field(default=simplest, metadata={"others": others, "rate": rate})


def flag(rate: float = 0.3):
    return choice(False, True, rate=rate)


def list_choices(kind) -> list[dataclasses.Field]:
    return [field for field in dataclasses.fields(kind) if field.metadata]


def draw_changes(kind, rng: Random) -> Iterator[dict]:
    """Yield a change for each field that is to differ from its simplest value."""
    for field in list_choices(kind):
        if rng.random() < field.metadata["rate"]:
            yield {field.name: rng.choice(field.metadata["others"])}


def list_changes(value) -> dict:
    """Return the fields that differ from their simplest values."""
    fields = list_choices(value)
    return {
        field.name: getattr(value, field.name)
        for field in fields
        if getattr(value, field.name) != field.default
    }
