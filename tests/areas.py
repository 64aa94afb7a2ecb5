"""A pytest plugin that selects the files of some areas of the product: `--area='jobs sql'`, or `make test-all AREA='jobs sql'`."""

import re

import pytest

from tests.tiers import TESTS

PATTERNS = {
    "jobs": r"topics/|_jobs|celery|taskiq|shares/|share_|queue|key_order|client_(library|connection)|unit/client",
    "sql": r"sql|export\b|loading|console_queries",
    "gateway": r"gateway|console|rest_|registry|schema|formats|live",
    "commands": r"cli/|ctl|command|_pages?\b|tutorial",
    "fixture": r"^testing/",
    "packaging": r"^packaging/|compiled|interpreted|other_systems",
    "backup": r"backup|restore|bucket|tier|undo|keep_later|later_records|test_operator\.py",
    "upgrades": r"^releases/|upgrade|two_versions|finalize",
    "simulator": r"^simulation/|^property/",
}
"""A file belongs to each area whose pattern is in its path below `tests/`."""
OTHERS = "broker"
AREAS = (*PATTERNS, OTHERS)


def areas_of(file):
    return {area for area, pattern in PATTERNS.items() if re.search(pattern, file)} or {OTHERS}


def pytest_addoption(parser):
    parser.addoption("--area", type=str.split, default=[], help=f"run only the tests of these areas: {' '.join(AREAS)}")


def pytest_configure(config):
    for area in config.getoption("area"):
        if area not in AREAS:
            raise pytest.UsageError(f"there is no area {area}; choose from: {' '.join(AREAS)}")


def pytest_ignore_collect(collection_path, config):
    chosen = config.getoption("area")
    if not chosen or not collection_path.match("test_*.py"):
        return None
    is_left_out = areas_of(collection_path.relative_to(TESTS).as_posix()).isdisjoint(chosen)
    return is_left_out or None  # False would overrule --ignore
