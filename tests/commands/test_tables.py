"""Rows of a table that would otherwise be misread in silence."""

import pytest

from tests.support.commands import zlb_run
from zlb.commands.submitter import items

HEADER = "--header", ":"
COMMAS = "--colsep", ","


@pytest.mark.parametrize(
    ("options", "table", "values", "warning"),
    [
        (HEADER, '\nid\tn\n"a"\t1\n', "a", ""),
        (HEADER, "id\tn\n\t\na\t1\n\n", "a", "empty rows are skipped, such as row 2"),
        (HEADER + COMMAS, "id,n\r\na,1\r\n,\r\n", "a", "empty rows are skipped"),
        (HEADER, "id\n\na\n", "'' a", "is blank, and runs too"),
        (COMMAS, "a,1\nb,1,5\nc\n", "a b c", "row 2 has 3 columns, but those before it have 2"),
        (("-r", *COMMAS), "a,1\n\nb,2\n", "a b", ""),
        (
            HEADER,
            'id\tn\na\t"1\nb\t2\nc\t3"\nd\t4\n',
            "a d",
            r"2 to 4 into one row: to keep quotes as text, pass",
        ),
        ((*HEADER, "--colsep", r"[\t]"), 'id\tn\na\t"1\nb\t2"\n', "a b", ""),
    ],
)
def test_a_doubtful_row_causes_one_warning(options, table, values, warning):
    ended = zlb_run("--dry-run", *options, "{1}", stdin=table.encode())
    assert ended.out.split() == values.split()
    assert warning in ended.err and ended.err.count("\n") == bool(warning)


@pytest.mark.parametrize(
    ("table", "cause"),
    [(b"Title\nid\tn\n", "row 2 has 2 columns"), (b'id\tn\na\t"1\nb\t2\n', "line 2: a quoted field")],
)
def test_a_title_or_an_open_quote_is_refused(table, cause):
    ended = zlb_run("--dry-run", *HEADER, "echo", stdin=table)
    assert (ended.code, ended.out) == (2, "") and cause in ended.err


def test_a_blank_last_line_is_reported_before_the_first_item_is_taken(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(items, "PATIENCE_S", 60)
    path = tmp_path / "list"
    path.write_text("a\nb\n\n")
    _, rows = items.read_items([items.ItemList(path=str(path))], items.ItemFormat())
    assert "item 3 is blank" in caplog.text
    assert list(rows) == [("a",), ("b",), ("",)]
