"""Builds the manual as a site with Sphinx. `bin/docs` runs it.

The pages are plain Markdown, so that they read well in the repository. This program copies them to
`build/site-source`, and adds what only the site has: the navigation, and a page for each
source file that the manual links to. Warnings name those copies.
"""

import gc
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LINK_TARGET = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")
PAGE_LINK = re.compile(r"\[([^\]]+)\]\(/([^)#]+\.md)\)")
CODE = re.compile(r"(^```.*?^```|`[^`]+`)", re.MULTILINE | re.DOTALL)
GENERATED = {"reference/commands/": "reference/commands.md", "reference/api/": "reference/python-api.md"}
"""The directories of generated pages, each with the page that lists them."""
INDEXES = "index.md", "internals/index.md"
"""Those of the users' manual and of the developers' book."""
IMAGE_SUFFIXES = {".png", ".svg", ".jpg", ".gif"}
LANGUAGES = {".py": "python", ".sh": "sh", ".yaml": "yaml", ".toml": "toml", ".service": "ini"}


class SiteSource:
    """The files that Sphinx reads, by their paths in the site."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.pages: dict[str, str] = {}
        self.listings: dict[str, str] = {}
        """Pages that show a source file. They are not in the navigation."""
        self.images: dict[str, Path] = {}

    def read_manual(self) -> None:
        for pattern in ("*.md", "docs/**/*.md", "examples/*.md"):
            for page in sorted(self._root.glob(pattern)):
                text = page.read_text(encoding="utf-8")
                self.pages[self._site_path(page)] = self._rewrite_links(text, page.parent)

    def add_navigation(self) -> None:
        """Make a group in the sidebar of each section of the indexes. Pages that they omit come last."""
        unlisted = {page for page in self.pages if not page.startswith(tuple(GENERATED))} - {"index.md"}
        indexes = [self.pages[name] for name in INDEXES if name in self.pages]
        sections = [section for index in indexes for section in index.split("\n## ")[1:]]
        for section in sections:
            entries = []
            for label, page in PAGE_LINK.findall(section):
                if page in unlisted:
                    unlisted.remove(page)
                    title = " ".join(label.split())
                    entries.append(f"{title[0].upper()}{title[1:]} <{page}>")
            self.pages["index.md"] += make_toctree(section.splitlines()[0], entries)
        self.pages["index.md"] += make_toctree("More", sorted(unlisted))

    def add_generated(self) -> None:
        """Put the pages of the commands and of the API below their lists."""
        for directory, listing in GENERATED.items():
            entries = [f"/{page}" for page in self.pages if page.startswith(directory)]
            self.pages[listing] += make_toctree("Pages", entries)

    def write(self, directory: Path) -> None:
        files = {name: text.encode() for name, text in (self.pages | self.listings).items()}
        files |= {name: path.read_bytes() for name, path in self.images.items()}
        for name, content in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(content)

    def _site_path(self, path: Path) -> str:
        return path.relative_to(self._root).as_posix().removeprefix("docs/")

    def _rewrite_links(self, text: str, directory: Path) -> str:
        def rewrite(target: re.Match[str]) -> str:
            return "/" + self._include((directory / target[0]).resolve())

        parts = CODE.split(text)  # prose and code take turns
        parts[::2] = [LINK_TARGET.sub(rewrite, prose) for prose in parts[::2]]
        return "".join(parts)

    def _include(self, path: Path) -> str:
        """Add the target of a link to the site, and return its path there. Sphinx reports a missing one."""
        name = self._site_path(path)
        if path.suffix == ".md" or not path.exists():
            return name
        if (path / "README.md").exists():
            return f"{name}/README.md"
        if path.suffix in IMAGE_SUFFIXES:
            self.images[name] = path
            return name
        self.listings[f"{name}.md"] = f"---\norphan: true\n---\n# {path.name}\n\n{make_listing(path)}"
        return f"{name}.md"


def make_listing(path: Path) -> str:
    """Return Markdown that shows a file, or the files of a directory."""
    if path.is_dir():
        files = [file for file in sorted(path.glob("[!.]*")) if file.is_file()]
        return "".join(f"## `{file.name}`\n\n{make_listing(file)}" for file in files)
    language = LANGUAGES.get(path.suffix, "text")
    return f"````{language}\n{path.read_text(encoding='utf-8').rstrip()}\n````\n"


def make_toctree(caption: str, entries: list[str]) -> str:
    if not entries:
        return ""
    return "\n".join(["", "```{toctree}", ":hidden:", f":caption: {caption}", "", *entries, "```", ""])


def main() -> int:
    from sphinx.cmd.build import build_main

    gc.disable()  # Sphinx keeps nearly all that it allocates
    source = SiteSource(ROOT)
    source.read_manual()
    source.add_navigation()
    source.add_generated()

    copies, site = ROOT / "build/site-source", ROOT / "build/site"
    for directory in (copies, site):
        if directory.exists():
            shutil.rmtree(directory)
    source.write(copies)

    options = ["--quiet", "--fail-on-warning", "--nitpicky"]
    options += [f"--conf-dir={Path(__file__).parent}", f"--doctree-dir={copies / '.doctrees'}"]
    exit_code = build_main([*options, str(copies), str(site)])
    if exit_code == 0:
        print((site / "index.html").as_uri())
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
