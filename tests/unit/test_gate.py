"""The gate has the right tests, and starts the longest first."""

import re
from types import SimpleNamespace

import pytest

from tests import areas, durations, quick, tiers


def item(nodeid, marks=(), fixtures=()):
    name = nodeid.partition("::")[2]
    return SimpleNamespace(nodeid=f"tests/{nodeid}", originalname=name, fixturenames=fixtures, get_closest_marker=marks.__contains__)


@pytest.mark.parametrize(
    ("test", "tier"),
    [
        (item("unit/test_new.py::test_it"), "quick"),
        (item("integration/test_new.py::test_it"), "medium"),
        (item("integration/test_clients.py::test_it"), "quick"),
        (item("unit/test_new.py::test_it", ["slow"]), "slow"),
        (item("integration/test_membership.py::test_a_lost_disk_is_replaced"), "gate"),
        (item("integration/test_membership.py::test_that_no_guarantee_cites"), "slow"),
        (item("topics/outbox/test_rounds.py::test_any", ["slow"]), "gate"),
        (item("topics/outbox/test_rounds.py::test_any", ["slow", "long"]), "long"),
        (item("releases/test_releases.py::test_any"), "gate"),
        (item("property/test_new.py::test_any", ["slow"]), "gate"),
        (item("simulation/test_new.py::test_any", ["slow"]), "gate"),
        (item("simulation/test_new.py::test_any", fixtures=["wheel"]), "slow"),
    ],
)
def test_the_tier_of_a_test(test, tier):
    assert tiers.tier_of(test) == tier


@pytest.mark.parametrize(("file", "outcome"), [("integration/test_clients.py", "failed"), ("unit/test_new.py", "skipped")])
def test_the_gate_skips_no_cited_test(monkeypatch, file, outcome):
    monkeypatch.setenv("TEST_REQUIRE_CITED", "1")
    report = SimpleNamespace(skipped=True, outcome="skipped", longrepr="needs kcat")
    hook = tiers.pytest_runtest_makereport(item(f"{file}::test_any"))
    next(hook)
    with pytest.raises(StopIteration):
        hook.send(report)
    assert report.outcome == outcome


def test_the_slow_files_exist():
    assert [file for file in tiers.SLOW_FILES if not (tiers.TESTS / file).exists()] == []


@pytest.mark.parametrize(
    ("test", "marks"),
    [
        ("topics/test_a.py::test_a_chosen_one[x]", {"quick", "gate"}),
        ("topics/test_a.py::test_another[chosen]", {"gate"}),
        ("topics/test_b.py::test_a_chosen_one", {"gate"}),
        ("unit/test_a.py::test_any", {"gate"}),
        ("unit/test_b.py::test_any", {"quick", "gate"}),
    ],
)
def test_what_leaves_the_quick_tests_stays_in_the_gate(monkeypatch, test, marks):
    monkeypatch.setattr(quick, "WITH_NODES", ["topics/test_a.py::chosen"])
    monkeypatch.setattr(quick, "LEFT_OUT", ["unit/test_a.py"])
    added = []
    collected = item(test)
    collected.add_marker = added.append
    tiers.pytest_itemcollected(collected)
    assert {one.name for one in added} == marks


@pytest.mark.parametrize("entry", [*quick.WITH_NODES, *quick.LEFT_OUT])
def test_the_selection_names_tests_that_exist(entry):
    file, _, words = entry.partition("::")
    assert tiers.has_nodes(file) == (entry in quick.WITH_NODES)
    assert any(words in name for name in re.findall(r"def (test_\w+)", (tiers.TESTS / file).read_text()))


def test_the_quick_tests_touch_each_area_but_the_upgrades():
    files = [path.relative_to(tiers.TESTS).as_posix() for path in tiers.TESTS.rglob("test_*.py")]
    assert {area for file in files if tiers.may_have_quick_tests(file) for area in areas.areas_of(file)} >= set(areas.AREAS) - {"upgrades"}


def test_times_follow_a_file_that_has_left_the_quick_tests(tmp_path, monkeypatch):
    monkeypatch.setattr(quick, "LEFT_OUT", ["moved.py"])
    (tmp_path / "moved.py").touch()
    durations.write_rows(tmp_path / "table", [("moved.py", "quick", 5)], "w")
    durations.write_rows(tmp_path / "records", [("tests/moved.py::a", "quick", "passed", 7, 0)], "w")
    durations.update(tmp_path / "table", tmp_path / "records")
    assert durations.read_table(tmp_path / "table") == {("moved.py", "medium"): 7}


def test_each_area_has_files():
    files = [path.relative_to(tiers.TESTS).as_posix() for path in tiers.TESTS.rglob("test_*.py")]
    assert {area for file in files for area in areas.areas_of(file)} == set(areas.AREAS)


def test_recorded_times_decide_the_order_of_files(tmp_path, monkeypatch):
    table = tmp_path / "table"
    records = tmp_path / "records"
    for name in ("short.py", "long.py", "not_run.py"):
        (tmp_path / name).touch()
    durations.write_rows(table, [("short.py", "slow", 500), ("not_run.py", "slow", 30), ("deleted.py", "slow", 9)], "w")
    runs = [("short.py::a", "passed", 400), ("short.py::a", "passed", 2), ("short.py::a", "failed", 600)]
    runs += [("long.py::b", "passed", 40), ("long.py::a", "passed", 50)]
    durations.write_rows(records, [(f"tests/{test}", "slow", result, seconds, 0) for test, result, seconds in runs], "w")
    durations.update(table, records)
    assert durations.read_table(table) == {("long.py", "slow"): 90, ("not_run.py", "slow"): 30, ("short.py", "slow"): 2}

    monkeypatch.setattr(durations, "TABLE", table)
    items = [item(test, ["slow"]) for test in ("short.py::a", "new.py::a", "long.py::b", "long.py::a")]
    durations.pytest_collection_modifyitems(items)
    assert [one.nodeid for one in items] == ["tests/long.py::b", "tests/long.py::a", "tests/new.py::a", "tests/short.py::a"]
