"""The gate has the right tests, and starts the longest first."""

from types import SimpleNamespace

import pytest

from tests.plugins import areas, durations, tiers


def item(nodeid, marks=(), fixtures=()):
    name = nodeid.partition("::")[2]
    return SimpleNamespace(nodeid=f"tests/{nodeid}", originalname=name, fixturenames=fixtures, get_closest_marker=marks.__contains__)


@pytest.mark.parametrize(
    ("test", "tier"),
    [
        (item("unit/test_new.py::test_it"), "quick"),
        (item("unit/test_new.py::test_it", ["medium"]), "medium"),
        (item("integration/test_new.py::test_it"), "medium"),
        (item("integration/test_new.py::test_it", ["smoke"]), "quick"),
        (item("integration/test_new.py::test_it", ["smoke", "slow"]), "slow"),
        (item("unit/test_new.py::test_it", ["slow"]), "slow"),
        (item("integration/broker/cluster/test_membership.py::test_a_lost_disk_is_replaced", ["slow"]), "gate"),
        (item("integration/broker/cluster/test_membership.py::test_that_no_guarantee_cites", ["slow"]), "slow"),
        (item("integration/jobs/topics/outbox/test_rounds.py::test_any", ["slow"]), "gate"),
        (item("integration/jobs/topics/outbox/test_rounds.py::test_any", ["slow", "long"]), "long"),
        (item("releases/test_releases.py::test_any", ["slow"]), "gate"),
        (item("property/test_new.py::test_any", ["slow"]), "gate"),
        (item("simulation/test_new.py::test_any", ["slow"]), "gate"),
        (item("simulation/test_new.py::test_any", fixtures=["wheel"]), "slow"),
    ],
)
def test_the_tier_of_a_test(test, tier):
    assert tiers.tier_of(test) == tier


@pytest.mark.parametrize(("file", "outcome"), [("integration/broker/clients/test_clients.py", "failed"), ("unit/test_new.py", "skipped")])
def test_the_gate_skips_no_cited_test(monkeypatch, file, outcome):
    monkeypatch.setenv("TEST_REQUIRE_CITED", "1")
    report = SimpleNamespace(skipped=True, outcome="skipped", longrepr="needs kcat")
    hook = tiers.pytest_runtest_makereport(item(f"{file}::test_any"))
    next(hook)
    with pytest.raises(StopIteration):
        hook.send(report)
    assert report.outcome == outcome


@pytest.mark.parametrize(
    ("test", "marks"),
    [
        (item("integration/test_new.py::test_it", ["smoke"]), {"quick", "gate"}),
        (item("integration/test_new.py::test_it"), {"gate"}),
        (item("unit/test_new.py::test_it", ["medium"]), {"gate"}),
        (item("unit/test_new.py::test_it"), {"quick", "gate"}),
    ],
)
def test_what_leaves_the_quick_tests_stays_in_the_gate(test, marks):
    added = []
    test.add_marker = added.append
    tiers.pytest_itemcollected(test)
    assert {one.name for one in added} == marks


def test_the_quick_tests_have_real_nodes_in_the_main_areas():
    with_nodes = [path for folder in tiers.FOLDERS_WITH_NODES for path in (tiers.TESTS / folder).rglob("test_*.py")]
    config = SimpleNamespace(getoption={"markexpr": "quick"}.get)
    collected = [path.relative_to(tiers.TESTS).as_posix() for path in with_nodes if not tiers.pytest_ignore_collect(path, config)]
    assert len(collected) < len(with_nodes)
    assert {area for file in collected for area in areas.areas_of_file(file)} >= {"broker", "fixture", "gateway", "jobs", "sql"}


def test_times_follow_a_file_that_has_left_the_quick_tests(tmp_path):
    (tmp_path / "moved.py").touch()
    durations.write_rows(tmp_path / "table", [("moved.py", "quick", 5)], "w")
    runs = [("tests/moved.py::a", "quick", "passed", 5, 0), ("tests/moved.py::a", "medium", "passed", 7, 0)]
    durations.write_rows(tmp_path / "records", runs, "w")
    durations.update(tmp_path / "table", tmp_path / "records")
    assert durations.read_table(tmp_path / "table") == {("moved.py", "medium"): 7}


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
