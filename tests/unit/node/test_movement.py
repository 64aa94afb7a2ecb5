"""Long work that operators request: what is refused, and why."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.levels import CREDENTIALS
from broker.refused import Refused
from tests.unit.metadata.clusters import cluster
from tests.unit.node.support import movement


async def refused(work: Any) -> tuple[str, str]:
    with pytest.raises(Refused) as caught:
        await work
    assert caught.value.hint
    return caught.value.code, str(caught.value)


async def test_refusals_say_what_is_missing() -> None:
    replica = cluster()
    all_alive, one_dead, alone = movement(replica, {1, 2, 3, 4}), movement(replica, {1, 2, 3}), movement(replica, {1})
    assert await refused(all_alive.decommission(9, False)) == ("not_found", "node 9 is not a member of this cluster")
    assert await refused(one_dead.decommission(3, True)) == ("too_few_nodes", "orders-0 needs 3 nodes, and without node 3 only 2 are running")
    assert (await refused(alone.decommission(1, False)))[1] == "no other node is running that could take over"
    assert (await refused(one_dead.restart(None)))[1] == "node 4 does not respond; if another one stopped, clients would have to wait"
    assert await refused(all_alive.restart([2, 9])) == ("not_found", "node 9 is not a member of this cluster")
    assert (await refused(movement(cluster(2, 0), {1, 2}).restart(None)))[0] == "too_few_nodes"
    wanted = {"topic": "orders", "partition": 0, "replicas": [1, 9]}
    assert (await refused(all_alive.reassign([{**wanted, "partition": 7}]))) == ("not_found", "there is no partition orders-7")
    assert (await refused(all_alive.reassign([wanted])))[0] == "invalid_request"
    assert replica.machine.image.tasks == {}


async def test_no_replica_moves_to_a_node_that_cannot_serve_it_but_away_from_one():
    replica = cluster()
    assert "neither a full disk nor a closed port" in (await refused(movement(replica, {1, 2, 3, 4}, unfit={4}).decommission(3, True)))[1]
    assert (await movement(replica, {1, 2, 3, 4}, unfit={1}).decommission(3, True))["moves"]
    assert not any(4 in move["replicas"] for move in (await movement(replica, {1, 2, 3, 4}, unfit={4}).rebalance(True))["moves"])
    assert any(4 in move["replicas"] for move in (await movement(replica, {1, 2, 3, 4}, unfit={1, 2, 3}).rebalance(True))["moves"])


async def test_a_plan_is_carried_out_as_shown_and_only_once() -> None:
    replica = cluster()
    node = movement(replica, {1, 2, 3, 4})
    plan = (await node.decommission(3, True))["moves"]
    assert [move["current"] for move in plan] == [[1, 2, 3]] * 3 and all(3 not in move["replicas"] for move in plan)
    task = await node.decommission(3, False, plan)
    assert (task["state"], task["done"], task["total"]) == ("running", 0, 3)
    assert [list(move.replicas) for move in replica.machine.image.tasks[1].moves] == [move["replicas"] for move in plan]
    assert (await refused(node.rebalance(False)))[0] == "task_running"
    assert (await node.cancel_task("1"))["state"] == "cancelled"
    assert await refused(node.cancel_task("1")) == ("not_running", "task 1 is not running")


async def test_limits_are_refused_while_an_older_node_would_ignore_them() -> None:
    replica = cluster(level=CREDENTIALS)
    node = movement(replica, {1, 2, 3, 4})
    wanted = [{"topic": "orders", "partition": 0, "replicas": [1, 2, 4]}]
    assert "an older version" in (await refused(node.reassign(wanted, bytes_per_second=5)))[1]
    await node.reassign(wanted, bytes_per_second=0)
    assert "an older version" in (await refused(node.limit_task("1", 2, None)))[1]


@pytest.mark.parametrize("dry_run", [True, False])
async def test_each_kind_of_move_and_its_preview_check_the_room(dry_run: bool) -> None:
    async def no_room(moves: Any, at_a_time: int) -> None:
        assert moves
        raise Refused("no_room", "the moves do not fit", "make room")

    replica = cluster()
    node = movement(replica, {1, 2, 3, 4})
    node._room = SimpleNamespace(check_moves=no_room)
    wanted = [{"topic": "orders", "partition": 0, "replicas": [4]}]
    for work in (node.decommission(3, dry_run), node.rebalance(dry_run), node.reassign(wanted, dry_run=dry_run)):
        assert (await refused(work))[0] == "no_room"
    assert not replica.machine.image.tasks
