"""Sphinx's configuration. `build.py` prepares the pages."""

import zlb

project = "zlb"
release = zlb.__version__
extensions = ["myst_parser"]

myst_heading_anchors = 4
smartquotes = False  # they would turn the -- of an option into a dash

html_theme = "furo"
html_title = f"zlb {release}"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_show_search_summary = False  # a page that is opened as a file cannot fetch the others
html_use_index = False
