"""The variant of a program's set-up that makes workers return data instead of pickles."""

import os
import pickle
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from zlb.calls.packing.call_batch import Program
from zlb.core.limits import DATA_NOTICES_MAX
from zlb.store.blobs import Blob, intern
from zlb.wire.call_batches import RunSetup

WITHHELD = "<zlb withholds sys.argv when volunteers are used>"
"""Stands for the program's arguments, so that code which parses them fails instead of using its defaults."""

_variants: WeakKeyDictionary[Blob, dict[tuple[RunSetup, bool], tuple[RunSetup, Blob | None]]] = (
    WeakKeyDictionary()
)
"""By the original settings. A set-up is sent again unless it is the same object as for the previous batch."""


def ask_for_data(program: Program, for_volunteers: bool = False) -> Program:
    """Return `program` with results as data. `for_volunteers` also hides its command line, which may have secrets."""
    original = program.blobs[program.setup.settings]
    variants, key = _variants.setdefault(original, {}), (program.setup, for_volunteers)
    if key not in variants:
        fields = pickle.loads(original.view()) | {"returns_data": True, "notices_max": DATA_NOTICES_MAX}
        fields["has_volunteers"] = for_volunteers
        if for_volunteers and (argv := fields["argv"]):
            fields["argv"] = (os.path.basename(argv[0]), *[WITHHELD] * (len(argv) > 1))
        settings = intern(pickle.dumps(fields))
        # A value that refers to its own key would never be freed.
        variants[key] = (
            replace(program.setup, settings=settings.id, fixes_hashes=for_volunteers),
            None if settings is original else settings,
        )
    setup, changed = variants[key]
    return Program(setup, program.blobs | {setup.settings: changed or original})
