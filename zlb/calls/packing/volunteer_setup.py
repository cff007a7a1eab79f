"""The variant of a program's set-up that makes workers return data instead of pickles."""

from __future__ import annotations

import pickle
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from zlb.calls.packing.blobs import Blob, intern
from zlb.calls.packing.call_batch import Program
from zlb.wire.call_messages import RunSetup

_variants: WeakKeyDictionary[Blob, dict[RunSetup, tuple[RunSetup, Blob]]] = WeakKeyDictionary()
"""By the original settings. A set-up is sent again unless it is the same object as for the previous batch."""


def ask_for_data(program: Program) -> Program:
    """The result keeps the blobs of `program`, so that a batch can go out with either set-up."""
    original = program.blobs[program.setup.settings]
    variants = _variants.setdefault(original, {})
    if program.setup not in variants:
        settings = intern(pickle.dumps(pickle.loads(original.view()) | {"returns_data": True}))
        variants[program.setup] = replace(program.setup, settings=settings.id), settings
    setup, settings = variants[program.setup]
    return Program(setup, program.blobs | {settings.id: settings}, program.needs)
