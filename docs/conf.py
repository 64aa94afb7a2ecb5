"""Sphinx configuration of `make docs`.

The pages are plain Markdown, so that they also read well in the repository. The navigation is therefore added here: it has the groups and pages
that the contents of the manual's first page list, and then the internals.
"""

from __future__ import annotations

import re
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

DOCS = Path(__file__).parent
BOXES = {"Warning:": nodes.warning, "Note:": nodes.note}

project = html_title = "Chronik"
extensions = ["myst_parser"]
root_doc = "docs/README"
include_patterns = [
    "docs/**.md",
    "README.md",
    "CHANGELOG.md",
    "changelogs/*.md",
    "SECURITY.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "benchmarks/README.md",
]
exclude_patterns = [".*", "build", "web"]
myst_heading_anchors = 4
smartquotes = False
highlight_language = "text"
suppress_warnings = [
    "misc.highlighting_failure",  # Examples contain "…".
    "toc.not_included",  # Decisions, formats and older releases are reached by links.
]
html_theme = "furo"
html_copy_source = html_show_copyright = html_use_index = False


def sidebar() -> dict[str, list[str]]:
    """The pages of each group, as the contents of the first page list them."""
    contents = (DOCS / "README.md").read_text("utf-8").partition("\n## Contents\n")[2].partition("\n## ")[0]
    sections = (section.partition("\n") for section in contents.split("\n### ")[1:])
    return {title: re.findall(r"\]\((.+?)\.md\)", links) for title, _, links in sections}


def toctree(*lines: str) -> str:
    return "\n".join(("", "```{toctree}", ":hidden:", *lines, "```", ""))


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    if page == root_doc:
        for title, pages in sidebar().items():
            source[0] += toctree(f":caption: {title}", "", *pages)
        source[0] += toctree(":caption: Internals", ":glob:", "", "internals/*")


def make_boxes(app: Sphinx, page: nodes.document) -> None:
    """Turn each quotation that begins with a bold "Warning:" or "Note:" into the theme's coloured box."""
    for quotation in list(page.findall(nodes.block_quote)):
        label = quotation.next_node(nodes.strong)
        if label is None or label.astext() not in BOXES or not quotation.astext().startswith(label.astext()):
            continue
        label.parent.remove(label)
        quotation.replace_self(BOXES[label.astext()]("", *quotation.children))


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Send visitors of the site's root to the first page."""
    if error is None:
        Path(app.outdir, "index.html").write_text(f'<!doctype html><meta http-equiv="refresh" content="0; url={root_doc}.html">\n')


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
    app.connect("doctree-read", make_boxes)
    app.connect("build-finished", write_index)
