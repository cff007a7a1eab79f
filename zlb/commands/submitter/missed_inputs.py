"""Reads from a command's results, before they are delivered, whether it has missed a file that the user has.

Only the worker sees the complaint (`worker/missed_paths.py`), and only the submitter knows whether the file exists.
"""

from __future__ import annotations

import pickle
import struct

from zlb.calls.exchange.results import REPORT_MARK
from zlb.calls.packing.pickled_calls import relay_notices, report_receivers
from zlb.store.blobs import Blob
from zlb.store.buffers import locate_parts
from zlb.workspace.outputs.written_files import has_outputs
from zlb.workspace.path_facts import COMMANDS_ADDRESS

_BEFORE_FACT = f"{REPORT_MARK} {COMMANDS_ADDRESS} may_move=1 fact="


def find_missed_input(results: bytes | Blob, where: str) -> str:
    """Return such a path if the item may run again. The results must come from a trusted peer, `where`."""
    comparison = report_receivers.get(COMMANDS_ADDRESS)
    if comparison is None:  # the run has no project
        return ""
    pickled = _read_pickle(results)
    if _BEFORE_FACT.encode() not in pickled:
        return ""
    _, _, _, *notices = pickle.loads(pickled)  # see `pack_values`
    facts = [text.removeprefix(_BEFORE_FACT) for _, text in notices if text.startswith(_BEFORE_FACT)]
    missed: str = next(filter(None, map(comparison.find_missed, facts)), "")
    if missed:  # a worker sends each warning only once, so they must not be discarded with these results
        relay_notices([(topic, text) for topic, text in notices if topic], where, warns=True)
    return missed


def _read_pickle(results: bytes | Blob) -> bytes:
    """Return the first part of a container, without reading the files behind it."""
    if isinstance(results, bytes):
        if not has_outputs(results):
            return results
        results = Blob(results)
    (count,) = struct.unpack_from("<Q", results.read(0, 16), 8)
    first = next(locate_parts(results.read(0, 16 + 8 * count)))
    return bytes(results.read(first.start, first.stop - first.start))
