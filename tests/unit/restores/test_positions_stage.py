"""How long a restored topic stays closed after the members of its groups were removed (docs/adr/0104)."""

from types import SimpleNamespace

import pytest

from broker.backup.saved.positions import SavedGroups
from broker.metadata.records import Restoration
from broker.restores.cluster.positions import GroupPositions, PresentGroup
from broker.restores.task import positions as stage
from broker.restores.task.positions import PositionsStage
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.unit.coordinator.consumers import Consumers

TOPIC = SimpleNamespace(name="t")


def removal(members, heartbeat_ms):
    return PresentGroup("g", members, [], heartbeat_ms=heartbeat_ms)


@pytest.fixture
def waits(monkeypatch):
    found = []

    async def sleep(seconds):
        found.append(seconds)

    monkeypatch.setattr(stage, "asyncio", SimpleNamespace(sleep=sleep))
    return found


def positions(answers, was_whole=False):
    async def read(_):
        return SavedGroups([], [])

    async def remove_members(_):
        answer = answers.pop(0)
        if isinstance(answer, KafkaError):
            raise answer
        return answer

    restoration = Restoration(b"r" * 16, b"t" * 16, 1, 0, 0, positions=True, whole=was_whole)
    return PositionsStage(restoration, SimpleNamespace(call=read), SimpleNamespace(remove_members=remove_members), None)


@pytest.mark.parametrize(
    ("removals", "expected"),
    [([], []), ([removal(0, 15_000)], []), ([removal(1, 0), removal(0, 15_000)], [6]), ([removal(1, 0), removal(2, 15_000)], [16])],
)
async def test_the_topic_waits_for_the_slowest_heartbeat_of_the_removed_members(waits, removals, expected):
    await positions([removals]).run(TOPIC)
    assert waits == expected


async def test_a_new_controller_waits_for_the_members_that_the_former_may_have_removed(waits):
    await positions([[removal(0, 0)]], was_whole=True).run(TOPIC)
    assert waits == [6]


async def test_a_second_attempt_waits_for_the_members_that_the_first_may_have_removed(waits):
    task = positions([KafkaError(ErrorCode.REQUEST_TIMED_OUT), [removal(0, 0)]])
    with pytest.raises(KafkaError):
        await task.run(TOPIC)
    await task.run(TOPIC)
    assert waits == [6]


def test_the_coordinator_tells_the_interval_of_a_group():
    groups = Consumers()
    groups.settings["group.consumer.heartbeat.interval.ms"] = 12_000
    groups.ask("a")
    peers = SimpleNamespace(links=SimpleNamespace(serve=lambda *_: None))
    node = GroupPositions(None, SimpleNamespace(peers=peers, image=lambda: groups.image))
    assert node._present(groups.machine, "g").heartbeat_ms == 12_000
