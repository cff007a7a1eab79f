"""Dataclass fields that list their possible values. The generator draws from them, and the shrinker resets them."""

import dataclasses
import json
from collections.abc import Iterator, Sequence
from random import Random


def choice(simplest, *others, rate: float = 0.3):
    """Declare a field that takes one of `others` with the probability `rate`. Repeat a value to favour it."""
    return dataclasses.field(default=simplest, metadata={"others": others, "rate": rate})


def flag(rate: float = 0.3):
    return choice(False, True, rate=rate)


def list_choices(kind) -> list[dataclasses.Field]:
    return [field for field in dataclasses.fields(kind) if field.metadata]


def draw_changes(kind, seed: object, without: Sequence[str] = ()) -> Iterator[dict]:
    """Yield a change for each field that is to differ from its simplest value.

    Each field has a generator of its own, so a new field does not change what a seed draws for the others.
    """
    for field in list_choices(kind):
        rng = Random(f"{seed} {kind.__name__} {field.name}")
        if rng.random() < field.metadata["rate"]:
            change = {field.name: rng.choice(field.metadata["others"])}
            if not mentions(change, without):
                yield change


def mentions(change: dict, texts: Sequence[str]) -> bool:
    return any(text in json.dumps(change) for text in texts)


def list_changes(value) -> dict:
    """Return the fields that differ from their simplest values."""
    fields = list_choices(value)
    return {
        field.name: getattr(value, field.name)
        for field in fields
        if getattr(value, field.name) != field.default
    }


def list_resets(value) -> dict:
    """Return the simplest values of the fields that differ from them."""
    changed = list_changes(value)
    return {field.name: field.default for field in list_choices(value) if field.name in changed}


def draw_valid(kind, seed: int, without: Sequence[str] = ()):
    """Return `kind(seed)` with each of the seed's changes that keeps it valid."""
    drawn = kind(seed)
    for change in draw_changes(kind, seed, without):
        changed = dataclasses.replace(drawn, **change)
        if changed.is_valid():
            drawn = changed
    return drawn
