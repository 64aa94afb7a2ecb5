"""Pages and messages call the command `chronik`. The README and one page show the other programs."""

from __future__ import annotations

import ast
import re

import pytest

from chronik._command.catalog import COMMANDS
from tests.unit.project.manual import PAGES, ROOT

pytestmark = pytest.mark.area("commands")

OLD_NAME = re.compile(r"kraft-ctl|chronik-server|kraft-server|\bchronikctl\b")
OLD_COMMAND = re.compile(rf"(?:{OLD_NAME.pattern})\s+(?:{'|'.join(COMMANDS)})(?![\w-])")
PACKAGES = ("admin_api", "broker", "chronik", "cli", "gateway", "raft", "supervisor", "wal")

HISTORY = (*ROOT.glob("changelogs/*.md"), "docs/operations/upgrade-from-older.md")
"""These pages describe releases that had only the older programs."""
OWN_PAGE = "docs/reference/older-programs.md"
MAY_NAME_A_PROGRAM = (
    "docs/README.md",  # its contents have the title of that page
    "docs/reference/kraft-ctl.md",  # messages of releases link to it
    "docs/reference/containers.md",  # the image starts one
    "docs/guides/audit-log.md",  # the client id of the command
    "benchmarks/README.md",  # comparisons start older releases
)
"""These pages show no command with an older name, either."""


def old_lines(paths, pattern):
    lines = ((path, line) for path in paths for line in path.read_text(encoding="utf-8").splitlines())
    return [f"{path.relative_to(ROOT)}: {line}" for path, line in lines if pattern.search(line)]


def old_messages(source):
    """Return the strings that name an older program. A name alone is an identifier, and a docstring may say which program a file serves."""
    if not OLD_NAME.search(source):
        return []
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    strings = [node for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str) and not OLD_NAME.fullmatch(node.value)]
    return [node.value for node in strings if (OLD_COMMAND if node in docstrings else OLD_NAME).search(node.value)]


def test_pages_say_chronik():
    pages = set(PAGES) - {ROOT / name for name in (*HISTORY, OWN_PAGE, "README.md")}
    lenient = {ROOT / name for name in MAY_NAME_A_PROGRAM}
    assert old_lines(pages - lenient, OLD_NAME) + old_lines(lenient, OLD_COMMAND) == []


def test_messages_say_chronik():
    paths = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    assert [(path.name, text) for path in paths for text in old_messages(path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize(
    "files",
    ["web/src/**/*.ts*", "gateway/console/static/*.js", "deploy/prometheus/*.yml", "deploy/helm/chronik/templates/*", "docker-compose.yml"],
)
def test_the_console_the_alerts_and_the_deployments_say_chronik(files):
    paths = list(ROOT.glob(files))
    assert paths and old_lines(paths, OLD_NAME) == []


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("log.info('use kraft-ctl')", True),
        ("hint = f'run kraft-ctl {command}'", True),
        ("'''Implements `chronik-server dev`.'''", True),
        ("'''Entry point of `kraft-ctl`.'''", False),
        ("CLIENT_ID = 'kraft-ctl'", False),
    ],
)
def test_an_old_name_in_a_message_is_noticed(source, is_found):
    assert bool(old_messages(source)) == is_found
