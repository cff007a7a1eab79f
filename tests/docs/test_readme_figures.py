"""README's figures equal those of the page on performance."""

import re

SOURCES = {
    "MD5 hashes": "`md5`, mask",
    "Round trip of a Python call": "Round trip, ms",
    "Round trip of a request": "Round trip |",
    "Receiving a large Python result": "100 MB result",
    "Trivial local commands": "Trivial commands",
    "One durable write": "Durable write latency",
}
"""How a row begins in README, and how it begins on the page."""
NUMBER = r"\d[\d,.]*"


def read_row(page, start):
    """Return the cells of a table's row, each with the heading of its column."""
    (table,) = (block for block in page.split("\n\n") if f"\n| {start}" in block)
    heading, *rows = table.splitlines()
    (row,) = (row for row in rows if row.startswith(f"| {start}"))
    return list(zip(heading.split("|"), row.split("|"), strict=True))[2:-1]


def test_the_readme_has_six_figures_from_the_page_on_performance(root):
    readme = (root / "README.md").read_text().partition("## Performance")[2].partition("\n## ")[0]
    page = (root / "docs/performance.md").read_text()
    assert readme.count("\n| ") - 1 == len(SOURCES) == 6
    for start, source in SOURCES.items():
        (_, own), (_, rivals) = read_row(readme.replace("*", ""), start)
        for claim in f"zlb{own}", *rivals.split(", "):
            name, figure = re.search(rf"(\w\D*) ({NUMBER})", claim).groups()
            cell = next(cell for heading, cell in read_row(page, source) if name in heading)
            assert re.search(NUMBER, cell)[0] == figure, claim
