"""One message for each cause: its headline, what is folded under it, its advice and its runbook."""

import graphlib
import random
import re
from collections import Counter
from pathlib import Path

import pytest

from admin_api import models
from broker.io.links import HANGS, NOT_RUNNING
from broker.node.health.kinds import KINDS
from broker.node.health.messages import Facts, messages_of
from broker.node.health.problems import DEGRADED, UNHEALTHY, Problem, disk_problem
from broker.node.health.service import Placement, Service
from broker.node.health.space import with_use
from broker.shares.base.context import OF_APPLICATIONS
from cli.ctl.cluster import message_lines
from gateway.console import runbooks
from tests.unit.node import status_stand_in
from tests.unit.node.status_stand_in import run

node = status_stand_in.node
ROOT = Path(__file__).parents[3]
ALL = frozenset({1, 2, 3})
MIB = 1 << 20
AT_RISK = "Reads and writes go on, but one more failure can stop them"


def placed(replicas=ALL, behind=(), has_leader=True, min_insync=1):
    return Placement(frozenset(replicas), frozenset(behind), has_leader, min_insync)


def problem(code, node=None, severity=DEGRADED, action="mend it"):
    return Problem(code, severity, f"{code} {node}", action, node)


def worded(problems, *placements, why=NOT_RUNNING, brokers=ALL):
    silent = frozenset(one.node_id for one in problems if one.code == "node_unreachable")
    full = frozenset(one.node_id for one in problems if one.code == "disk_full")
    service = Service(Counter(placements), frozenset(brokers), silent, full)
    return messages_of(problems, Facts(1, service, dict.fromkeys(silent, why), silent))


def headlines(*arguments, **options):
    return [one.headline for one in worded(*arguments, **options)]


DEAD = [problem("quorum_at_risk"), problem("node_unreachable", 3), problem("under_replicated_partitions")]


def test_a_dead_node_makes_one_message():
    (message,) = worded(DEAD, placed(behind=[3]))
    assert message.headline == f"{AT_RISK}: node 3 does not respond"
    assert (message.reasons, message.consequences) == (["node_unreachable 3"], ["quorum_at_risk None", "under_replicated_partitions None"])
    assert message.runbook == "docs/operations/node-down.md"


@pytest.mark.parametrize(("why", "advice"), [(NOT_RUNNING, "start node 3"), (HANGS, "look at the process"), ("timed out", "check the machine")])
def test_only_a_node_that_is_not_running_is_to_be_started(why, advice):
    (message,) = worded(DEAD, placed(behind=[3]), why=why)
    assert message.actions[0].startswith(advice)


@pytest.mark.parametrize(
    ("other", "effect"),
    [(placed([3]), "1 of 2 partitions cannot be read or written"), (placed(behind=[3], min_insync=3), "1 of 2 partitions take no writes")],
)
def test_a_dead_node_says_which_partitions_it_stops(other, effect):
    assert headlines(DEAD, placed(behind=[3]), other) == [f"{effect}: node 3 does not respond"]


def test_two_dead_nodes_make_one_message_with_the_worst_severity():
    problems = [problem("no_leader", None, UNHEALTHY), problem("node_unreachable", 2), problem("node_unreachable", 3)]
    (message,) = worded([*problems, problem("leaderless_partitions"), problem("transaction_stuck", 1)], placed(has_leader=False))
    assert message.headline == "The cluster takes no reads or writes: nodes 2, 3 do not respond to node 1"
    assert (message.severity, message.runbook, len(message.consequences)) == (UNHEALTHY, "docs/operations/no-leader.md", 3)


def test_a_problem_that_the_dead_node_explains_only_in_part_keeps_its_message():
    assert [one.code for one in worded(DEAD, placed(behind=[3]), placed(behind=[2]))] == ["node_unreachable", "under_replicated_partitions"]
    elsewhere = worded([problem("node_unreachable", 3), problem("leaderless_partitions")], placed(), placed([1], has_leader=False))
    assert [one.headline for one in elsewhere] == [
        "1 of 2 partitions cannot be read or written: no leader is elected",
        "No further partitions are out of use: node 3 does not respond",
    ]


def test_a_cause_on_another_node_explains_nothing():
    assert len(worded([problem("disk_filling", 1), problem("disk_nearly_full", 2)], placed())) == 2
    assert len(worded([problem("disk_filling", 2), problem("disk_nearly_full", 2)], placed())) == 1


@pytest.mark.parametrize(
    ("full", "headline"),
    [
        ([2], f"{AT_RISK}: the disk of node 2 is full"),
        ([2, 3], "The cluster takes few or no further writes: the disks of nodes 2, 3 are full"),
        ([1, 2, 3], "The cluster takes no writes: all three disks are full"),
    ],
)
def test_full_disks_make_one_message(full, headline):
    (message,) = worded([problem("disk_full", node) for node in full], placed())
    assert (message.headline, message.actions) == (headline, ["mend it"])


def test_the_workers_of_a_node_have_one_disk():
    brokers = [1, 65_537]
    found = headlines([problem("disk_full", node) for node in brokers], placed([1]), placed([65_537]), brokers=brokers)
    assert found == ["The cluster takes no writes: the disk of node 1 is full"]


def test_a_dead_node_and_a_full_disk_stop_writes_together():
    assert headlines([*DEAD, problem("disk_full", 2)], placed(behind=[3])) == [
        "The cluster takes few or no further writes: node 3 does not respond",
        "The cluster takes few or no further writes: the disk of node 2 is full",
    ]


def test_reasons_and_advice_that_differs_name_their_nodes():
    (message,) = worded([problem("disk_full", 1, action="delete"), problem("disk_full", 2, action="enlarge")], placed())
    assert message.actions == ["on node 1: delete", "on node 2: enlarge"]
    assert message.reasons[0] == "node 1: disk_full 1"


@pytest.mark.parametrize(
    ("topic_mib", "newer_mib", "advises_deleting", "names_size"), [(7, 0, False, True), (700, 0, True, True), (7, 600, True, False)]
)
def test_deleting_is_advised_only_if_topics_may_fill_the_disk(topic_mib, newer_mib, advises_deleting, names_size):
    found = with_use(disk_problem("/data", 0, 880 * MIB, 98 * MIB, True), topic_mib * MIB, 880 * MIB, newer_mib * MIB)
    assert ("delete topics" in found.action, "topics hold" in found.reason) == (advises_deleting, names_size)


def test_a_problem_of_a_later_release_is_shown_as_it_is():
    (message,) = worded([Problem("new_kind", DEGRADED, "node 2: {odd}", "wait", 2)], placed())
    assert (message.headline, message.actions) == ("node 2: {odd}", ["wait"])


@pytest.mark.area("commands")
def test_the_commands_show_the_problems_of_an_earlier_release():
    assert message_lines({"problems": [{"reason": "the disk is full", "action": "make room"}]}) == ["- the disk is full\n  make room"]


def test_each_problem_is_in_exactly_one_message():
    chance = random.Random(5)
    cases = [(code, node) for code in KINDS for node in ALL]
    for _ in range(300):
        problems = [problem(*case) for case in chance.sample(cases, chance.randint(1, 40))]
        found = worded(problems, placed(behind=chance.sample(sorted(ALL), 1)), placed(has_leader=chance.random() < 0.5))
        shown = [reason.removeprefix("node 1: ") for one in found for reason in (*one.reasons, *one.consequences)]
        assert sorted(shown) == sorted(one.reason for one in problems)


def test_no_kind_is_its_own_cause():
    assert set(graphlib.TopologicalSorter({code: kind.causes for code, kind in KINDS.items()}).static_order()) == KINDS.keys()


def test_each_documented_problem_has_a_kind():
    page = (ROOT / "docs/reference/admin-api.md").read_text()
    rows = re.findall(r"^\| (`.*?) \| (?:degraded|unhealthy)", page, re.MULTILINE)
    assert {code for row in rows for code in re.findall(r"`(\w+)`", row)} == KINDS.keys()


@pytest.mark.area("jobs")
def test_each_problem_in_the_source_has_a_kind():
    source = "".join(file.read_text() for package in ("broker", "gateway", "admin_api") for file in (ROOT / package).rglob("*.py"))
    codes = set(re.findall(r'\b(?:Problem|Trouble)\(\s*"(\w+)",(?! NOTICE)', source))
    assert codes - KINDS.keys() == {trouble.code for trouble in OF_APPLICATIONS}


@pytest.mark.parametrize("runbook", sorted({kind.runbook for kind in KINDS.values()}))
@pytest.mark.area("gateway")
def test_the_console_serves_each_runbook(runbook):
    name, _, anchor = runbook.partition("#")
    assert (f'id="{anchor}"' if anchor else "<h1") in runbooks.page(name).body.decode()


def test_health_has_the_messages_beside_the_problems(node):
    body = run(node).health()[1]
    message, behind = models.HealthReport(**body).messages
    assert message.headline == "1 of 2 partitions cannot be read or written: node 3 does not respond"
    assert behind.code == "under_replicated_partitions"  # on node 1, which responds
    assert sorted([*message.reasons, *message.consequences, *behind.reasons]) == sorted(body["reasons"])
