"""The recipes of docs/guides/works-with.md, as they are printed.

A recipe is a section. A block whose first line is a comment with a file name is that file. Of the two shell blocks, the first installs and
the second runs.
"""

import re
from typing import NamedTuple

from tests.support.processes import ROOT

PAGE = ROOT / "docs" / "guides" / "works-with.md"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//|<!--) (\w+\.\w+)(?: -->)?\n")


class Recipe(NamedTuple):
    name: str
    exactly_once: bool
    files: dict[str, str]
    sql: str
    install: str
    run: str

    def with_texts(self, replacements):
        """The same recipe with other addresses or names."""
        pattern = re.compile("|".join(map(re.escape, replacements)))

        def replaced(text):
            return pattern.sub(lambda found: replacements[found[0]], text)

        return self._replace(files={name: replaced(text) for name, text in self.files.items()}, run=replaced(self.run))


def topic_commands():
    """The commands that precede all recipes."""
    return BLOCK.search(PAGE.read_text())[2]


def recipes():
    """By the anchor of their section. The page's table lists them, with their guarantee."""
    introduction, *sections = re.split(r"^## ", PAGE.read_text(), flags=re.MULTILINE)
    by_anchor = {section.partition("\n")[0].lower().replace(" ", "-"): section for section in sections}
    rows = re.findall(r"^\| \[.*?\]\(#(.*?)\).*\| (exactly|at least) once \|$", introduction, re.MULTILINE)
    return {name: _recipe(name, guarantee == "exactly", by_anchor[name]) for name, guarantee in rows}


def _recipe(name, exactly_once, section):
    blocks = BLOCK.findall(section)
    install, run = (text for language, text in blocks if language == "sh")
    sql = "".join(text for language, text in blocks if language == "sql")
    files = {FILE_NAME.match(text)[1]: text for language, text in blocks if language not in ("sh", "sql")}
    return Recipe(name, exactly_once, files, sql, install, run)
