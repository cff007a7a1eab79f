"""Sphinx's configuration. `build.py` prepares the pages."""

from sphinx.application import Sphinx

import zlb
from docs.site.api_reference import link_docstring

project = "zlb"
release = zlb.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]

myst_heading_anchors = 4
smartquotes = False  # they would turn the -- of an option into a dash

default_role = "literal"  # backticks in a docstring mean code, as in Markdown
autodoc_member_order = "bysource"
autodoc_typehints = "none"  # many name private aliases
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"zlb {release}"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_show_search_summary = False  # a page that is opened as a file cannot fetch the others
html_use_index = False


def _add_links(app: Sphinx, what: str, name: str, obj: object, options: object, lines: list[str]) -> None:
    lines[:] = [link_docstring(line) for line in lines]


def setup(app: Sphinx) -> None:
    app.connect("autodoc-process-docstring", _add_links)
