"""Sphinx configuration of `make docs`.

The pages are plain Markdown, so that they also read well in the repository. The navigation is therefore added here: it has a section for each
folder, with the pages in the order in which the manual's first page lists them.
"""

from __future__ import annotations

import re
from pathlib import Path

from sphinx.application import Sphinx

DOCS = Path(__file__).parent
SECTIONS = {
    "getting-started": ["Overview <../README>"],
    "guides": [],
    "operations": [],
    "reference": ["../CHANGELOG", "../SECURITY"],
    "internals": ["../ARCHITECTURE", "../CONTRIBUTING", "../benchmarks/README", "formats/README", "adr/README"],
}
"""Each folder, and the pages from elsewhere that its section also lists."""

project = html_title = "Chronik"
extensions = ["myst_parser"]
root_doc = "docs/README"
include_patterns = ["docs/**.md", "README.md", "CHANGELOG.md", "SECURITY.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "benchmarks/README.md"]
exclude_patterns = [".*", "build", "web"]
myst_heading_anchors = 4
smartquotes = False
highlight_language = "text"
suppress_warnings = [
    "misc.highlighting_failure",  # Examples contain "…".
    "toc.not_included",  # Decisions and formats are reached from their own lists.
]
html_theme = "furo"
html_copy_source = html_show_copyright = html_use_index = False


def pages_of(folder: str) -> list[str]:
    """The pages of a folder. Those that the contents do not name come last."""
    contents = (DOCS / "README.md").read_text("utf-8").partition("## Contents")[2]
    listed = re.findall(rf"\]\(({folder}/[\w-]+)\.md", contents)
    return list(dict.fromkeys(listed + sorted(f"{folder}/{page.stem}" for page in (DOCS / folder).glob("*.md"))))


def toctree(*lines: str) -> str:
    return "\n".join(("", "```{toctree}", ":hidden:", *lines, "```", ""))


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    if page == root_doc:
        for folder, others in SECTIONS.items():
            source[0] += toctree(f":caption: {folder.replace('-', ' ').capitalize()}", "", *pages_of(folder), *others)


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Send visitors of the site's root to the first page."""
    if error is None:
        Path(app.outdir, "index.html").write_text(f'<!doctype html><meta http-equiv="refresh" content="0; url={root_doc}.html">\n')


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
    app.connect("build-finished", write_index)
