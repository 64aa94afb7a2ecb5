"""A pytest plugin that selects the tests of some areas of the product: `--area='jobs sql'`, or `make test-all AREA='jobs sql'`.

A test belongs to the areas of its folder. `@pytest.mark.area("jobs")` adds one, for a test in which two features meet.
"""

import pytest

from tests.plugins.tiers import file_of

FOLDERS = {
    "jobs": (
        "unit/celery/",
        "unit/client/",
        "unit/jobs/",
        "unit/shares/",
        "unit/topics/",
        "integration/jobs/",
        "property/jobs/",
        "releases/programs/",
        "simulation/jobs/",
    ),
    "backup": ("unit/backup/", "unit/restores/", "integration/backup/", "property/backup/", "simulation/backup/"),
    "sql": ("unit/sql/", "integration/sql/", "property/sql/"),
    "gateway": ("unit/formats/", "unit/gateway/", "integration/gateway/"),
    "commands": ("unit/cli/", "integration/commands/"),
    "fixture": ("unit/cli/testing/", "integration/fixture/"),
    "packaging": ("integration/packaging/", "packaging/"),
    "upgrades": ("integration/upgrades/", "releases/"),
    "simulator": ("property/", "simulation/"),
}
"""The folders of each area, below `tests/`."""
OTHERS = "broker"
"""The area of all other folders."""
AREAS = (*FOLDERS, OTHERS)


def areas_of_file(file):
    return {area for area, folders in FOLDERS.items() if file.startswith(folders)} or {OTHERS}


def areas_of(item):
    marked = {area for mark in item.iter_markers("area") for area in mark.args}
    check_areas(marked)
    return areas_of_file(file_of(item.nodeid)) | marked


def check_areas(names):
    for name in names:
        if name not in AREAS:
            raise pytest.UsageError(f"there is no area {name}; choose from: {' '.join(AREAS)}")


def pytest_addoption(parser):
    parser.addoption("--area", type=str.split, default=[], help=f"run only the tests of these areas: {' '.join(AREAS)}")


def pytest_configure(config):
    check_areas(config.getoption("area"))


def pytest_collection_modifyitems(config, items):
    """Without `--area`, this only checks the marks."""
    chosen = config.getoption("area") or AREAS
    selected = []
    deselected = []
    for item in items:
        if areas_of(item).isdisjoint(chosen):
            deselected.append(item)
        else:
            selected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
