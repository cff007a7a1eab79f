"""The data of a `put` stays one blob, even if a pool moves it to a file while a call is being pickled."""

import os

from zlb.store.blobs import concatenate, intern
from zlb.store.buffers import BUFFER_BYTES_MIN


def test_a_lent_view_is_recognised_after_its_blob_has_moved_to_a_file():
    blob = concatenate([os.urandom(2 * BUFFER_BYTES_MIN)])
    view = blob.lend()
    blob.to_source()
    assert intern(view) is blob
