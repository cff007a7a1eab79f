"""Notes in a state directory which spaces its peers have used. Commands may have another `TMPDIR` than they had."""

import logging
import os
from hashlib import sha256
from pathlib import Path

from zlb.store.place import SPACE_PREFIX, is_foreign

NOTES = "store-spaces"


def note_space(state_dir: Path, space: str) -> None:
    text = os.fsencode(space)
    note = state_dir / NOTES / sha256(text).hexdigest()[:16]
    try:
        if not (note.exists() and note.read_bytes() == text):
            note.parent.mkdir(0o700, exist_ok=True)
            note.write_bytes(text)
    except OSError as error:
        logging.getLogger("zlb").warning("zlb store may not find the files in %s: %s", space, error)


def list_used_spaces(state_dir: Path) -> list[str]:
    """Return those that still exist. Raise `OSError`."""
    noted = [Path(os.fsdecode(note.read_bytes())) for note in sorted(state_dir.glob(f"{NOTES}/*"))]
    existing = [space for space in noted if space.name.startswith(SPACE_PREFIX) and os.path.isdir(space)]
    return [str(space) for space in existing if not is_foreign(str(space.parent))]
