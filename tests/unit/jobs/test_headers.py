"""One list says which of Chronik's headers pass from a record to another, and the manual repeats it."""

import ast
import re
from pathlib import Path

import pytest

from chronik._jobs import dead_letters
from chronik._jobs.headers import HEADERS, Way, passed_on
from chronik._kafka.records.reader import Record

ROOT = Path(__file__).parents[3]
WRITERS = ("chronik/_jobs", "chronik/_topics", "chronik/_celery", "chronik/_formats", "chronik/taskiq.py", "broker/shares")
NAME = re.compile(r"(__dlq\.errors|chronik)(\.[a-z]+)+")


def names_in(file):
    """Also those that are joined to the prefix of dead letters."""
    for node in ast.walk(ast.parse(file.read_text())):
        match node:
            case ast.BinOp(left=ast.Name(id="HEADER_PREFIX"), right=ast.Constant(value=end)):
                node.right.value = None
                yield dead_letters.HEADER_PREFIX + end
            case ast.Constant(value=str(text)) if NAME.fullmatch(text):
                yield text


def is_module(name):
    path = ROOT / name.replace(".", "/")
    return path.is_dir() or path.with_suffix(".py").exists()


def test_each_header_in_the_source_is_in_the_list():
    files = [file for place in WRITERS for file in (*(ROOT / place).rglob("*.py"), ROOT / place) if file.is_file() and file.name != "headers.py"]
    found = {name for file in files for name in names_in(file) if not is_module(name)}
    found |= {dead_letters.HEADER_PREFIX + name for name in dead_letters.Origin._fields}
    assert found == set(HEADERS), "say in chronik/_jobs/headers.py in which ways a new header passes on"


def test_the_manual_has_the_list():
    rows = re.findall(r"^\| `(\S+)` \| .* \| (.*) \|$", (ROOT / "docs/formats/headers.md").read_text(), re.MULTILINE)
    assert dict(rows) == {name: ", ".join(way.name.lower() for way in header.passes) for name, header in HEADERS.items()}


@pytest.mark.parametrize("way", Way)
def test_the_users_headers_always_pass(way):
    own = (("tenant", b"ada"), ("tenant", None), ("chronik_key", b"7"))
    assert passed_on(Record(0, 0, None, None, own), way).headers == own
