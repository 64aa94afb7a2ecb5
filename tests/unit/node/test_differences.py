"""Health names the keys and settings in which nodes differ."""

from types import SimpleNamespace

import pytest

from broker.config import WORKER_STRIDE, AdminConfig
from broker.io.clock_history import ClockReport
from broker.node.health.differences import LASTING_MS, Differences, differences
from broker.settings.live import ALL_BROKERS
from cli.config import ConfigError, load, node_config
from tests.unit.node.status_stand_in import node, run  # noqa: F401
from tests.unit.settings.test_sameness import cluster, join, settings_of


def test_each_difference_is_named_with_its_nodes_and_values():
    usual = {"log.retention.ms": "-1", "num.partitions": "6"}
    assert differences(cluster(usual, usual, {})[2]) == [
        "log.retention.ms differs: -1 on nodes 1, 2, but 604800000 on node 3; meanwhile -1 counts on node 3",
        "num.partitions differs: 6 on nodes 1, 2, but 1 on node 3",
    ]


def test_of_a_secret_only_its_absence_is_named():
    nodes = join([settings_of(number, {}, admin=AdminConfig(token=token)) for number, token in enumerate(("one secret", "another", ""), 1)])
    assert differences(nodes[0]) == ["admin.token differs: (set) on nodes 1, 2, but none on node 3"]


def test_what_acts_alike_is_no_difference():
    first = {
        "log.retention.hours": "1",
        "log.cleanup.policy": "compact,delete",
        "num.partitions": "1",
        "broker.rack": "a",
        "min.insync.replicas": "2",
    }
    second = {"log.retention.ms": "3600000", "log.cleanup.policy": "delete,compact", "broker.rack": "b"}
    assert differences(cluster(first, second, dynamic={ALL_BROKERS: {"min.insync.replicas": "2"}})[0]) == []


def test_an_accepted_difference_stays_a_notice():
    own = settings_of(1, {"num.partitions": "6", "auto.create.topics.enable": "false"})
    own.update({}, {2: {}})
    watch = Differences(own, ["num.partitions"])
    assert len(watch.notices(0)) == 2
    assert [one.reason.split()[0] for one in watch.notices(LASTING_MS)] == ["num.partitions"]
    assert [one.reason.split()[0] for one in watch.problems(LASTING_MS)] == ["auto.create.topics.enable"]


def test_only_what_is_compared_can_be_accepted():
    assert node_config(load({"accept_differences": ["num.partitions"]}, {}, None)).accept_differences == ("num.partitions",)
    with pytest.raises(ConfigError, match=r"do not compare.*did you mean 'num\.partitions'"):
        load({"accept_differences": ["num.partition"]}, {}, None)


def test_a_difference_is_a_notice_until_no_node_has_changed_for_an_hour():
    own = settings_of(1, {"num.partitions": "6"})
    watch = Differences(own)

    def counts(now_ms):
        return len(watch.notices(now_ms)), len(watch.problems(now_ms))

    own.update({}, {2: {}, 3: {}})
    assert counts(0) == counts(LASTING_MS - 1) == (1, 0)
    own.update({}, {2: own.published, 3: {}})
    assert counts(LASTING_MS) == (1, 0)
    own.update({}, {2: own.published, 3: {}})
    assert counts(2 * LASTING_MS) == (0, 1)
    own.update({}, {2: own.published, 3: own.published})
    assert counts(2 * LASTING_MS) == (0, 0)


def test_health_shows_a_notice_apart_from_the_problems(node):  # noqa: F811
    view = run(node)
    before = view.health()[1]
    node.base.settings.update({}, {2: {"num.partitions": "6"}})
    body = view.health()[1]
    assert [(one["code"], one["severity"]) for one in body.pop("notices")] == [("settings_differ", "notice")]
    assert body == before
    node.base.clock.now_ms = lambda: 50_000 + LASTING_MS
    body = view.health()[1]
    assert "notices" not in body and "num.partitions differs: 1 on node 1, but 6 on node 2" in body["reasons"]


def test_health_names_no_account_and_no_open_node():
    own = settings_of(1, {"super.users": "User:ann"}, admin=AdminConfig(authentication=False))
    own.update({}, {2: {}})
    assert [one.reason for one in Differences(own).notices(0)] == [
        f"{name} differs; the log of each node has the values" for name in ("admin.authentication", "super.users")
    ]


def test_the_workers_of_one_machine_are_no_majority():
    own, strict = settings_of(1, {}), {"min.insync.replicas": "3"}
    own.update({}, {2: {}, **{3 + worker * WORKER_STRIDE: strict for worker in range(3)}})
    assert own["min.insync.replicas"] == 1
    own.update({}, {2: strict, 3: strict})
    assert own["min.insync.replicas"] == 3


def test_health_says_when_nothing_is_deleted_by_age(node):  # noqa: F811
    view = run(node)
    view._health.neighbours.absent[2] = SimpleNamespace(since_ms=0, why="")
    node.base.time.set_brokers([1])
    assert "notices" not in view.health()[1]
    node.base.time.set_brokers([1, 2, 3])
    assert [one["code"] for one in view.health()[1]["notices"]] == ["age_unknown"]


def test_health_says_when_the_clocks_are_in_doubt(node):  # noqa: F811
    view = run(node)
    now_ms = node.base.time.own_ms()
    last_ran_ms = now_ms - 86_400_000
    node.base.time.history.resume(ClockReport(last_ran_ms, last_ran_ms, last_ran_ms))
    (notice,) = view.health()[1]["notices"]
    assert notice["code"] == "clock_in_doubt"
    assert "2027-01-14 08:00:00" in notice["reason"]
