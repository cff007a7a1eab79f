"""The forms in which released checkpoints describe a project."""

import pytest

from zlb.maps.checkpoint.baseline_format import (
    BaselineEntry,
    BaselineKind,
    ItemFiles,
    decode_entry,
    decode_item_files,
    encode_entry,
    encode_item_files,
)


@pytest.mark.parametrize(
    ("text", "entry"),
    [
        ("", BaselineEntry(BaselineKind.ORIGINAL)),
        ("ab12", BaselineEntry(BaselineKind.ORIGINAL, "ab12")),
        ("job:", BaselineEntry(BaselineKind.DELIVERED)),
        ("job:ab12", BaselineEntry(BaselineKind.DELIVERED, "ab12")),
        ("job::3:4:5", BaselineEntry(BaselineKind.DELIVERED, None, "3:4:5")),
        ("job:ab12:3:4:5", BaselineEntry(BaselineKind.DELIVERED, "ab12", "3:4:5")),
    ],
)
def test_entries_keep_their_released_texts(text, entry):
    assert decode_entry(text) == entry
    assert encode_entry(entry) == text


def test_an_empty_signature_is_none():
    assert decode_entry("job:ab12:") == decode_entry("job:ab12")


def test_the_files_of_an_item_stand_among_its_other_records():
    record = ["project", '{"a": "12"}', "2147483648"]
    other = ["3:4", "ab12", "0"]
    assert encode_item_files(ItemFiles({"a": "12"})) == record
    assert decode_item_files([other, record]) == ItemFiles({"a": "12"})
    assert decode_item_files([other]) is None
