"""Each test is in the areas of the code that it tests, and in a folder where one would look for it."""

import re
from types import SimpleNamespace

import pytest

from tests.plugins import areas
from tests.plugins.tiers import TESTS

PACKAGES = {
    "jobs": r"broker\.shares|chronik\._(celery|django|jobs|topics)",
    "backup": r"broker\.(backup|remote|restores|tiering)",
}


def item(file, *marked):
    return SimpleNamespace(nodeid=f"tests/{file}::test_it", iter_markers=lambda name: [pytest.mark.area(area) for area in marked])


def selected(items, *chosen):
    hook = SimpleNamespace(pytest_deselected=lambda items: None)
    remaining = list(items)
    areas.pytest_collection_modifyitems(SimpleNamespace(getoption=lambda name: chosen, hook=hook), remaining)
    return remaining


def test_folders_and_marks_decide_the_area_but_names_do_not():
    job = item("integration/jobs/celery/test_backup.py")
    restored_job = item("unit/restores/test_any.py", "jobs")
    other = item("unit/wal/test_jobs.py")
    items = [job, restored_job, other]
    assert selected(items, "jobs") == [job, restored_job]
    assert selected(items, "backup", "broker") == [restored_job, other]
    assert selected(items) == items


def test_a_misspelled_area_is_refused():
    with pytest.raises(pytest.UsageError, match="there is no area job;"):
        selected([item("unit/wal/test_any.py", "job")])


@pytest.mark.parametrize("area", areas.FOLDERS)
def test_each_folder_of_an_area_has_tests(area):
    assert [folder for folder in areas.FOLDERS[area] if not any((TESTS / folder).rglob("test_*.py"))] == []


@pytest.mark.parametrize("kind", ["unit", "integration"])
def test_no_test_lies_outside_the_folders(kind):
    assert list((TESTS / kind).glob("test_*.py")) == []


@pytest.mark.parametrize("area", PACKAGES)
def test_a_file_that_imports_the_code_of_an_area_belongs_to_it(area):
    """If this fails, move the file into a folder of the area, or mark its tests with `pytest.mark.area`."""
    outside = [path for path in TESTS.rglob("test_*.py") if area not in areas.areas_of_file(path.relative_to(TESTS).as_posix())]
    importing = [path for path in outside if re.search(rf"(?m)^from ({PACKAGES[area]})\b", path.read_text())]
    assert [path for path in importing if not re.search(rf'mark\.area\([^)]*"{area}"', path.read_text())] == []
