"""The pages that `bin/docs` hands to Sphinx. `bin/check` builds the site itself."""

import re
import sys
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from docs.site import api_reference
from docs.site.build import SiteSource
from docs.site.command_reference import REFERENCE, describe_commands, escape, make_pages
from zlb.cli.main import SECTIONS


def read_site(root: Path, files: dict[str, str]) -> SiteSource:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    source = SiteSource(root)
    source.read_manual()
    return source


def test_links_out_of_docs_stay_in_the_site(tmp_path: Path) -> None:
    kept = " `f[0](x)` [web](https://example.org) [here](#top)"
    links = "[a](../NEWS.md#new) [`b`](../examples/b.py) [c](../examples/) ![d](d.png)"
    files = {"NEWS.md": "", "examples/b.py": "print(42)", "examples/README.md": "", "docs/d.png": ""}
    source = read_site(tmp_path, files | {"docs/index.md": links + kept})
    rewritten = "[a](/NEWS.md#new) [`b`](/examples/b.py.md) [c](/examples/README.md) ![d](/d.png)"
    assert source.pages["index.md"] == rewritten + kept
    assert "print(42)" in source.listings["examples/b.py.md"]
    assert source.images == {"d.png": tmp_path / "docs/d.png"}


def test_a_linked_directory_shows_its_files(tmp_path: Path) -> None:
    source = read_site(tmp_path, {"README.md": "[a](plugin)", "plugin/a.py": "print(42)"})
    assert "print(42)" in source.listings["plugin.md"]


def test_each_page_is_in_the_navigation_once(tmp_path: Path) -> None:
    index = "# Manual\n## Start\n[first\n  step](a.md) [again](a.md)\n"
    source = read_site(tmp_path, {"docs/index.md": index, "docs/a.md": "", "docs/new.md": ""})
    source.add_navigation()
    assert ":caption: Start\n\nFirst step <a.md>\n```" in source.pages["index.md"]
    assert ":caption: More\n\nnew.md\n```" in source.pages["index.md"]


def test_every_command_has_a_page_with_its_subcommands() -> None:
    pages = dict(describe_commands())
    assert list(pages) == [name for section in SECTIONS.values() for name in section]
    assert "\n## zlb grid join\n" in pages["grid"]
    assert "--keep-order`: " in pages["run"]
    assert "\b" not in "".join(pages.values())


def test_a_repeated_option_is_described_once_and_linked_elsewhere() -> None:
    pages = dict(describe_commands())
    assert [name for name, page in pages.items() if "* `--idle-only`: " in page] == ["peer"]
    assert re.search(r"\(peer\.md#zlb-peer\): .*`--idle-only`", pages["service"])
    assert re.search(r"#shared-options\): .*`--state-dir`", pages["status"])
    assert "* `--state-dir DIR`: " in make_pages()[REFERENCE / "commands.md"]


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the pages show the defaults of Linux")
def test_the_committed_command_pages_are_current() -> None:
    paths = [REFERENCE / "commands.md", *REFERENCE.glob("commands/*.md")]
    committed = {path: path.read_text(encoding="utf-8") for path in paths}
    assert committed == make_pages(), "run: python -m docs.site.command_reference"


def test_help_text_is_not_markup() -> None:
    assert MarkdownIt().renderInline(escape("0:2**32 or 2**8 <b>")) == "0:2**32 or 2**8 &lt;b&gt;"
    assert escape("with --dry-run.") == "with `--dry-run`."


def test_the_committed_pages_of_the_api_are_current() -> None:
    committed = {path: path.read_text(encoding="utf-8") for path in REFERENCE.glob("api/*.md")}
    assert committed == api_reference.make_pages(), "run: python -m docs.site.api_reference"


def test_an_api_entry_selects_members() -> None:
    assert "### Grid.submit\n\n```text\nsubmit(fn, /, *args, **kwargs)" in api_reference.describe(
        "zlb.Grid", None
    )
    chosen = api_reference.describe("zlb.Future", ["cancel"])
    assert (chosen.count("###"), "zlb.Future(" in chosen) == (1, False)


def test_a_docstring_becomes_markdown() -> None:
    docstring = "See `<a>` <b> (docs/index.md).\n\nArgs:\n    x: One\n        two.\n\n    f(x)\n\nEnd."
    assert api_reference.to_markdown(docstring).split("\n\n") == [
        "See `<a>` &lt;b> ([index.md](../../index.md)).",
        "* `x`: One\n  two.",
        "```text\nf(x)\n```",
        "End.",
    ]
