"""How the members of a schedule tell services from versions."""

import runpy
from functools import partial

import pytest

from chronik._jobs.schedules import rival_processes
from chronik._topics.schedules.services import ROLLOUT_S, ClashWatch, service_mark

OLD_MEMBER = "host:9:tasks.cleanup@ec4e50fd:0123456789ab"


def member(folder, pyproject, body):
    (folder / "app").mkdir(parents=True)
    (folder / "app" / "tasks.py").write_text(f"def cleanup(due):\n    {body}")
    if pyproject is not None:
        (folder / "pyproject.toml").write_text(pyproject)
    mark = service_mark(runpy.run_path(str(folder / "app" / "tasks.py"))["cleanup"])
    return f"{folder.name}:1:tasks.cleanup@ec4e50fd{mark}:0123456789ab"


@pytest.mark.parametrize(
    ("own", "other", "body", "warnings"),
    [
        ('project.name = "billing"', 'project.name = "shop"', "pass", [1, 1, 1]),
        ('project.name = "billing"', 'tool.poetry.name = "shop"', "pass", [1, 1, 1]),
        ('project.name = "web-shop"', 'tool.poetry.name = "Web_Shop"', "print('new')", [0, 0, 0]),
        (None, None, "print('new')", [0, 0, 1]),
        (None, None, "pass  # the same", [0, 0, 0]),
        ('project.name = "billing"', "no TOML", "print('new')", [0, 0, 1]),
        ("project.name = 1", "tool.ruff.fix = true", "pass", [0, 0, 0]),
    ],
)
def test_a_project_tells_at_once_and_other_code_after_an_hour(tmp_path, caplog, own, other, body, warnings):
    members = [member(tmp_path / "here", own, "pass"), member(tmp_path / "there", other, body), OLD_MEMBER]
    watch = ClashWatch("tasks.cleanup", members[0])
    for now_s, count in zip((0, ROLLOUT_S - 1, ROLLOUT_S), warnings, strict=True):
        rivals = watch.check(members, now_s)
        assert rival_processes(rivals, members) == (["here:1", "there:1"] if count else [])
        assert rival_processes(rivals, [members[0], OLD_MEMBER]) == []
        assert caplog.text.count("in the process there:1") == len(caplog.records) == count


def test_a_version_that_has_left_begins_a_new_hour(tmp_path, caplog):
    members = [member(tmp_path / "here", None, "pass"), member(tmp_path / "there", None, "print('new')")]
    watch = ClashWatch("tasks.cleanup", members[0])
    for now_s, count in ((0, 2), (1, 1), (ROLLOUT_S, 2)):
        watch.check(members[:count], now_s)
    assert not caplog.records


def test_a_callable_without_code_has_no_mark():
    assert service_mark(partial(print)) == ""
