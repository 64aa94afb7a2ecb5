"""Serves the pages of the manual that belong to this release, so that a runbook is one click away, also on a machine without internet.

A wheel has them in the folder `manual` beside this file (setup.py). A checkout has them in docs/. Like the console's other files, they need no login.
"""

from __future__ import annotations

import re
from html import escape
from itertools import pairwise
from pathlib import Path

from fastapi import APIRouter
from fastapi.responses import HTMLResponse

from gateway.node import Refused

routes = APIRouter()

_PAGE_NAME = re.compile(r"(?:[\w-]{1,100}/)?[\w-]{1,100}\.md", re.ASCII)
_COMMENT = re.compile(r"^<!--.*-->\n", re.MULTILINE)
_FRAME = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<link rel="icon" href="{console}icon.svg">
<link rel="stylesheet" href="{console}console.css">
<article class="manual">{body}</article>
</html>"""


def folder() -> Path:
    packaged = Path(__file__).with_name("manual")
    return packaged if packaged.is_dir() else Path(__file__).parents[2] / "docs"


@routes.get("/docs/{name:path}")
def page(name: str) -> HTMLResponse:
    file = folder() / name
    if not _PAGE_NAME.fullmatch(name) or not file.is_file():
        raise Refused("not_found", "this node has no such page of the manual", "look for it in the repository")
    text = file.read_text(encoding="utf-8")
    title = text.partition("\n")[0].lstrip("# ")
    return HTMLResponse(_FRAME.format(title=escape(title), console="../" * (1 + name.count("/")), body=as_html(text)))


def as_html(text: str) -> str:
    """Render Markdown. Headings get the anchors that the links of the manual use."""
    from markdown_it import MarkdownIt

    markdown = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = markdown.parse(_COMMENT.sub("", text))
    for token, content in pairwise(tokens):
        if token.type == "heading_open":
            token.attrSet("id", re.sub(r"[^\w -]", "", content.content.lower()).replace(" ", "-"))
    return str(markdown.renderer.render(tokens, markdown.options, {}))
