"""The pure parts of streams groups: sizes of internal topics, the assignor, and the records."""

from collections import Counter
from random import Random

import pytest

from broker.coordinator.groups.consumer.member import Progress
from broker.coordinator.groups.streams import records
from broker.coordinator.groups.streams.assignor import Standbys, assign
from broker.coordinator.groups.streams.member import Copy, Current, Details, Member, Role
from broker.coordinator.groups.streams.topology import check_topology, lay_out
from broker.coordinator.runtime.reader import Reader
from tests.unit.coordinator.support import read_damaged
from tests.unit.coordinator.topologies import part, topology

EXISTING = {"a": 2, "b": 5, "z": 10_001}
ACTIVE, STANDBY = Copy(Role.ACTIVE, ("0", 0)), Copy(Role.STANDBY, ("0", 0))


@pytest.mark.parametrize(
    ("parts", "sizes"),
    [
        ([part("ab", stores="c")], {"c": 5}),
        ([part("ab", stores="a")], {}),
        ([part(reads={"s": 0}, stores="c"), part(reads={"r": 0}, writes="s"), part("a", writes="r")], {"r": 2, "s": 2, "c": 2}),
        ([part("b", writes="r"), part("a", {"r": 0}, stores="c", joined=True)], {"r": 2, "c": 2}),
        ([part("a", writes="r"), part("b", writes="s"), part(reads={"r": 0, "s": 0}, joined=True)], {"r": 5, "s": 5}),
        ([part("a", writes="r"), part("b", writes="s"), part(reads={"r": 3, "s": 0}, joined=True)], {"r": 3, "s": 3}),
        ([part("a", {"s": 0}, "r", joined=True), part("b", {"r": 0}, "s", joined=True)], {"r": 5, "s": 2}),
    ],
)
def test_sizes_of_internal_topics(parts, sizes):
    check_topology(topology(*parts))
    assert {one.name: one.partitions for one in lay_out(topology(*parts), EXISTING).to_create} == sizes
    assert lay_out(topology(*parts), EXISTING | sizes).problem is None


@pytest.mark.parametrize(
    ("one", "code", "text"),
    [
        (part("ax", stores="c"), 1, "x are missing"),
        (part("ab", joined=True), 2, "a has 2, b has 5"),
        (part("a", {"r": 3}, joined=True), 2, "r has 3"),
        (part("a", stores="b"), 2, "b has 5 partitions, but needs 2"),
        (part("z"), 2, "limit is 10000"),
    ],
)
def test_unsuitable_topics_give_a_status_and_no_tasks(one, code, text):
    layout = lay_out(topology(one), EXISTING)
    assert layout.problem.status_code == code and text in layout.problem.status_detail
    assert not layout.tasks and not layout.to_create


def thread(process, **fields):
    return Member("", Details(process_id=str(process), tags={"zone": str(process % 3)}), **fields)


def reassign(members, sizes, standbys):
    for member, target in zip(members, assign(members, sizes, {"0", "1"}, standbys), strict=True):
        member.target = frozenset(target)
    return [{copy.task for copy in member.target if copy.role is Role.ACTIVE} for member in members]


@pytest.mark.slow
def test_random_groups_are_balanced_spread_and_sticky():
    for seed in range(150):
        random, members = Random(seed), []
        sizes, standbys = {name: random.randint(1, 9) for name in "012"}, Standbys(seed % 3, ("zone",) * (seed % 2))
        tasks = [(name, number) for name, size in sizes.items() for number in range(size)]
        for _ in range(4):
            members = [one for one in members if random.random() < 0.8] + [thread(random.randrange(6)) for _ in range(random.randint(1, 3))]
            active = reassign(members, sizes, standbys)
            assert sorted(task for some in active for task in some) == tasks and max(map(len, active)) - min(map(len, active)) <= 1, seed
            for task in tasks:
                hosts = [one.details for one in members for copy in one.target if copy.task == task]
                copies = 1 if task[0] == "2" else min(1 + standbys.replicas, len({one.details.process_id for one in members}))
                assert len(hosts) == len({host.process_id for host in hosts}) == copies, seed
                if standbys.tags:
                    assert len({host.tags["zone"] for host in hosts}) == min(copies, len({one.details.tags["zone"] for one in members})), seed
            assert reassign(members, sizes, standbys) == active, seed


@pytest.mark.parametrize("state", [{"target": frozenset([STANDBY])}, {"offsets": {("0", 0): 7}}])
def test_a_task_without_owner_goes_to_its_state(state):
    assert reassign([thread(0), thread(1, **state), thread(2)], {"0": 1}, Standbys()) == [set(), {("0", 0)}, set()]


def test_a_new_process_gets_its_share_of_each_subtopology():
    members, sizes = [thread(0)], {"0": 4, "1": 4}
    reassign(members, sizes, Standbys())
    assert Counter(name for name, _ in reassign([*members, thread(1)], sizes, Standbys())[1]) == {"0": 2, "1": 2}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("details", Details()),
        ("details", Details("i", "r", "c", "/h", 5, 1, "p", ("hôte", 65535), {"zone": "a"})),
        ("target", {ACTIVE, STANDBY}),
        ("current", Current(5, 4, Progress.REVOKING, {STANDBY: 0}, {ACTIVE: 3})),
        ("topology", topology(part("b", writes="r"), part("a", {"r": 2}, stores="c", joined=True))),
    ],
)
def test_records_are_read_back_and_damage_is_a_format_error(name, value):
    def read(data):
        return getattr(records, f"read_{name}")(Reader(data, flexible=True))

    data = bytes(getattr(records, f"write_{name}")(value).data)
    assert read(data) == value
    read_damaged(read, data)
