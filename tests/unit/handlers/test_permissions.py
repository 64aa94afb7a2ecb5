"""What clients may do when ACLs are enforced: every API, with exactly the rights that it needs, and without each of them."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from broker.handlers import delete_acls, describe_acls
from broker.node.apis import SERVED_APIS
from broker.security.acls import Rights
from broker.serving.authorization import DENIED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.message import Structure
from chronik._kafka.security.acls import Acl
from tests.unit.handlers.fakes import World, batch
from tests.unit.handlers.group_world import EVENTS_ID, GroupWorld
from tests.unit.handlers.rights import (
    ANY_ACL,
    CASES,
    CLUSTER,
    GROUP,
    HIDING,
    ID,
    INDEXES,
    NEW_ACL,
    OPEN,
    PARTITION,
    READ_RECORDS,
    TOPIC,
    TX,
    Case,
    O,
    allow,
    ask,
    build,
    message,
)

ACCESS_ERRORS = frozenset(DENIED.values())


# Every other API has `RIGHTS = [(body, rights), ...]` in its own test file.


def errors(found: Any) -> set[int]:
    """All error codes of a response."""
    codes = set()
    for name in type(found).__slots__:
        value = getattr(found, name)
        if name.endswith("error_code"):
            codes.add(value)
        for one in value if isinstance(value, list) else ():
            codes |= errors(one) if isinstance(one, Structure) else set()
    return codes


def world_with(*acls: Acl) -> GroupWorld:
    world = GroupWorld()
    world.broker.transactions.failure = None
    world.broker.change_image(users={"ann": {}})
    world.enforce(*acls)
    return world


def test_every_served_api_has_a_rule_and_a_test() -> None:
    assert {case.key for case in CASES} | set(HIDING) | OPEN == set(SERVED_APIS)


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.key}-{'-'.join(f'{o.name}_{r.name}' for o, r in case.rights)}")
async def test_a_request_needs_exactly_these_rights(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.security.acl_table.SHARDS", 8)  # each new world compares all of them
    first, last = case.versions or SERVED_APIS[case.key].versions
    for version in {first, (first + last) // 2, last}:
        for missing in case.rights:
            world = world_with(*(allow(*right) for right in case.rights if right != missing))
            found = errors(await ask(world, case.key, case.body, version))
            assert found & ACCESS_ERRORS == {DENIED[missing[1]]}, f"version {version} without {missing}"
            assert (world.broker.controller.calls, world.broker.transactions.calls) == ([], []), "nothing was done"
            assert world.stats.denied == 1
        world = world_with(*(allow(*right) for right in case.rights))
        assert not errors(await ask(world, case.key, case.body, version)) & ACCESS_ERRORS, f"version {version}"
        assert not errors(await ask(world_with(), case.key, case.body, version, "admin")) & ACCESS_ERRORS


def topics_of(found: Any) -> dict[str, int]:
    return {topic.name: topic.error_code for topic in found.topics}


async def test_the_allowed_part_of_a_request_is_done() -> None:
    world = world_with(allow(O.CREATE, TOPIC, "mine"), allow(O.READ, GROUP), allow(O.READ, TOPIC))
    made = await ask(world, 19, {"topics": [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in ("theirs", "mine")]}, 7)
    assert topics_of(made) == {"mine": 0, "theirs": ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    assert "mine" in world.broker.image.topics and "theirs" not in world.broker.image.topics
    mine = made.topics[0]
    assert (mine.topic_config_error_code, mine.num_partitions, mine.configs) == (29, -1, []), "settings need DESCRIBE_CONFIGS"
    commit = {"group_id": "g", "topics": [{"name": "mine", "partitions": [PARTITION]}, {"name": "events", "partitions": [PARTITION]}]}
    committed = await ask(world, 8, commit, 9)
    assert {topic.name: topic.partitions[0].error_code for topic in committed.topics} == {"events": 0, "mine": 29}


async def test_the_right_to_create_topics_in_the_cluster_is_enough() -> None:
    made = await ask(world_with(allow(O.CREATE, CLUSTER)), 19, {"topics": [{"name": "new", "num_partitions": 1, "replication_factor": 1}]}, 7)
    assert topics_of(made) == {"new": 0}


@pytest.mark.parametrize("version", [5, 6])
async def test_a_deletion_says_that_a_topic_is_missing_only_to_a_client_that_may_describe_it(version: int) -> None:
    world = world_with(allow(O.DESCRIBE, TOPIC), allow(O.DESCRIBE, TOPIC, "missing"))
    names = ["events", "missing", "hidden"]
    body = {"topics": [{"name": name} for name in names]} if version >= 6 else {"topic_names": names}
    deleted = await ask(world, 20, body, version)
    assert {topic.name: topic.error_code for topic in deleted.responses} == {
        "events": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        "missing": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        "hidden": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    }
    assert world.broker.controller.calls == []


async def test_the_right_to_delete_in_the_cluster_is_enough_for_topics() -> None:
    """As in Apache Kafka: `kafka-acls.sh --cluster --operation All` makes a user who can delete each topic."""
    world = world_with(allow(O.ALL, CLUSTER))
    for body in ({"topics": [{"name": "events"}]}, {"topics": [{"name": None, "topic_id": EVENTS_ID}]}):
        assert not errors(await ask(world, 20, body, 6)) & ACCESS_ERRORS


async def test_missing_topics_are_created_automatically_only_with_the_right() -> None:
    wanted = {"topics": [{"name": "new"}, {"name": "hidden"}], "allow_auto_topic_creation": True}
    world = world_with(allow(O.DESCRIBE, TOPIC, "new"))
    assert topics_of(await ask(world, 3, wanted, 9)) == {"new": 29, "hidden": 29}
    assert "new" not in world.broker.image.topics
    for right in (allow(O.CREATE, TOPIC, "new"), allow(O.CREATE, CLUSTER)):
        world = world_with(allow(O.DESCRIBE, TOPIC, "new"), right)
        assert topics_of(await ask(world, 3, wanted, 9)) == {"new": 0, "hidden": 29}
        assert "hidden" not in world.broker.image.topics


async def test_lists_contain_only_what_the_client_may_see() -> None:
    world = world_with(allow(O.DESCRIBE, TOPIC))
    world.broker.add_topic("secret")
    assert set(topics_of(await ask(world, 3, {"topics": None}, 12))) == {"events"}
    assert set(topics_of(await ask(world, 3, {"topics": None}, 12, "admin"))) == {"events", "secret", "__consumer_offsets"}, "not the cached answer"
    assert set(topics_of(await ask(world, 75, {"response_partition_limit": 9}, 0))) == {"events"}


async def test_groups_are_listed_to_those_who_may_describe_them() -> None:
    names = []
    for acls in ((), (allow(O.READ, GROUP, "g"),), (allow(O.DESCRIBE, CLUSTER),)):
        world = world_with(*acls)
        for group in ("g", "other"):
            commit = {"group_id": group, "topics": [{"name": "events", "partitions": [PARTITION]}]}
            assert errors(await ask(world, 8, commit, 9, "admin")) == {0}
        names.append([group.group_id for group in (await ask(world, 16, {}, 5)).groups])
    assert names == [[], ["g"], ["g", "other"]]


async def test_responses_name_the_allowed_operations() -> None:
    world = world_with(allow(O.READ, TOPIC), allow(O.DESCRIBE, GROUP))
    flags = {"include_topic_authorized_operations": True, "include_cluster_authorized_operations": True}
    found = await ask(world, 3, {"topics": None, **flags}, 10)
    assert found.topics[0].topic_authorized_operations == 1 << O.READ | 1 << O.DESCRIBE
    assert found.cluster_authorized_operations == 0
    assert (await ask(world, 60, flags, 0)).cluster_authorized_operations == 0
    assert (await ask(world_with(allow(O.ALTER, CLUSTER)), 60, flags, 0)).cluster_authorized_operations == 1 << O.ALTER | 1 << O.DESCRIBE
    assert (await ask(world, 60, flags, 0, "admin")).cluster_authorized_operations == sum(1 << one for one in (5, 7, 8, 9, 10, 11, 12))


async def test_a_producer_may_write_to_any_topic() -> None:
    """KIP-679: IDEMPOTENT_WRITE is not needed then."""
    assert not errors(await ask(world_with(allow(O.WRITE, TOPIC, "x")), 22, {"transactional_id": None}, 5)) & ACCESS_ERRORS


async def test_a_refused_request_creates_no_internal_topic() -> None:
    """AddOffsetsToTxn would create the topic of the groups."""
    world = World()
    world.enforce(allow(O.WRITE, ID))
    found = await world.client("ann").acall(build(message(25, "Request"), TX | {"group_id": "g"}), message(25, "Response"), 3)
    assert (found.error_code, world.broker.controller.calls) == (ErrorCode.GROUP_AUTHORIZATION_FAILED, [])


async def test_transactional_records_need_the_id() -> None:
    """Otherwise somebody could add records to the transaction of another user."""
    world = world_with(allow(O.WRITE, TOPIC))
    for sent in (batch(attributes=16), batch() + batch(attributes=16)):
        records = {"topic_data": [{"name": "events", "partition_data": [{"index": 0, "records": sent}]}], "acks": 1}
        assert errors(await ask(world, 0, records, 9)) & ACCESS_ERRORS == {ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED}


async def test_partitions_are_added_to_a_transaction_together_or_not_at_all() -> None:
    world = world_with(allow(O.WRITE, ID), allow(O.WRITE, TOPIC))
    topics = [{"name": "events", "partitions": [0]}, {"name": "other", "partitions": [0]}]
    found = await ask(world, 24, {"v3_and_below_transactional_id": "tx", "v3_and_below_topics": topics}, 3)
    codes = {topic.name: topic.results_by_partition[0].partition_error_code for topic in found.results_by_topic_v3_and_below}
    assert codes == {"events": ErrorCode.OPERATION_NOT_ATTEMPTED, "other": ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    assert world.broker.transactions.calls == []


async def test_offsets_of_all_topics_leave_out_the_others() -> None:
    world = world_with(allow(O.DESCRIBE, GROUP), allow(O.DESCRIBE, TOPIC))
    world.broker.add_topic("secret")
    commit = {"group_id": "g", "topics": [{"name": name, "partitions": [PARTITION]} for name in ("events", "secret")]}
    assert errors(await ask(world, 8, commit, 9, "admin")) == {0}
    for version, body in ((7, {"group_id": "g", "topics": None}), (9, {"groups": [{"group_id": "g", "topics": None}]})):
        found = await ask(world, 9, body, version)
        assert [topic.name for topic in (found.groups[0] if version >= 8 else found).topics] == ["events"]


async def test_a_group_that_is_asked_for_twice_does_not_show_hidden_topics() -> None:
    """Only what the client has named gets an error. The others would show their names."""
    world = world_with(allow(O.DESCRIBE, GROUP), allow(O.DESCRIBE, TOPIC))
    world.broker.add_topic("secret")
    commit = {"group_id": "g", "topics": [{"name": name, "partitions": [PARTITION]} for name in ("events", "secret")]}
    assert errors(await ask(world, 8, commit, 9, "admin")) == {0}
    groups = [{"group_id": "g", "topics": None}, {"group_id": "g", "topics": [INDEXES]}]
    for version in (8, 10):
        for asked in (groups, groups[::-1]):
            found = await ask(world, 9, {"groups": asked}, version)
            shown = [topic.name or topic.topic_id for group in found.groups for topic in group.topics for _ in topic.partitions]
            assert shown == 2 * ["events" if version == 8 else EVENTS_ID]


async def test_a_question_about_an_empty_name_does_not_change_later_answers() -> None:
    world = world_with(allow(O.WRITE, TOPIC, "x"))
    nameless = {"topic_data": [{"name": "", "partition_data": [{"index": 0, "records": batch()}]}], "acks": 1}
    assert errors(await ask(world, 0, nameless, 9)) == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    assert not errors(await ask(world, 22, {"transactional_id": None}, 5)) & ACCESS_ERRORS


def fetch(world: GroupWorld, **more: Any) -> Any:
    return build(message(1, "Request"), READ_RECORDS | {"max_wait_ms": 1_000, "min_bytes": 1, "max_bytes": 1 << 20, "session_epoch": -1} | more)


def test_a_waiting_fetch_gets_no_records_after_its_right_was_withdrawn() -> None:
    world = world_with(allow(O.READ, TOPIC))
    client = world.client("ann")
    request = fetch(world)
    request.topics[0].partitions[0].partition_max_bytes = 1 << 20
    client.send(1, 11, request.encode(11))
    assert client.answers() == [], "it waits"
    world.enforce()
    partition = world.broker.partitions.get("events", 0)
    assert partition is not None
    partition.append(memoryview(bytearray(batch(b"secret"))), 1, lambda result: None)
    (answer,) = client.answers()
    assert b"secret" not in answer
    response, _ = message(1, "Response").decode(answer, 4, 11)
    assert errors(response) == {0, ErrorCode.TOPIC_AUTHORIZATION_FAILED}


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_waiting_fetch_learns_at_once_that_its_right_was_withdrawn(is_kept: bool) -> None:
    world = world_with(allow(O.READ, TOPIC))
    client = world.client("ann")
    request = fetch(world)
    if not is_kept:
        request.topics[0].partitions *= 2
    client.send(1, 11, request.encode(11))
    assert client.answers() == [] and bool(world.services.sessions.kept()) == is_kept
    world.enforce()
    (answer,) = client.answers()
    response, _ = message(1, "Response").decode(answer, 4, 11)
    assert errors(response) == {0, ErrorCode.TOPIC_AUTHORIZATION_FAILED}


def test_rights_to_many_partitions_are_checked_in_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else one Fetch request could hold the event loop, in each pass again."""
    monkeypatch.setattr("broker.serving.fetch_pass.PARTITIONS_PER_TURN", 1)
    asked: list[str] = []
    monkeypatch.setattr(Rights, "may", lambda _self, _operation, _resource, name: bool(asked.append(name)))
    world = world_with()
    client = world.client("ann")
    request = fetch(world, max_wait_ms=0)
    request.topics[0].partitions *= 3
    client.send(1, 11, request.encode(11))
    assert asked == ["events"]
    (answer,) = client.answers()
    assert asked == ["events"] * 3
    response, _ = message(1, "Response").decode(answer, 4, 11)
    assert {one.error_code for one in response.responses[0].partitions} == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}


def test_a_fetch_session_ends_with_the_right() -> None:
    world = world_with(allow(O.READ, TOPIC))
    client = world.client("ann")
    opened = client.call(fetch(world, max_wait_ms=0, session_epoch=0), message(1, "Response"), 11)
    assert opened.session_id
    world.enforce()
    again = fetch(world, max_wait_ms=0, session_id=opened.session_id, session_epoch=1, topics=[])
    assert errors(client.call(again, message(1, "Response"), 11)) == {0, ErrorCode.TOPIC_AUTHORIZATION_FAILED}


def test_refusals_are_counted_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    world = world_with()
    for _ in range(3):
        client = world.client("ann")
        client.call(build(message(12, "Request"), {"group_id": "g"}), message(12, "Response"), 4)
    assert world.stats.denied == 3
    assert caplog.text.count("ACLs do not allow User:ann from 10.0.0.9 to perform READ on the group 'g'") == 1


async def test_who_has_not_logged_in_is_anonymous() -> None:
    body = {"groups": ["g"]}
    assert errors(await ask(world_with(), 15, body, 5, "")) == {ErrorCode.GROUP_AUTHORIZATION_FAILED}
    assert ErrorCode.GROUP_AUTHORIZATION_FAILED not in errors(await ask(world_with(allow(O.DESCRIBE, GROUP, "g", "ANONYMOUS")), 15, body, 5, ""))


async def test_nothing_is_checked_while_acls_are_not_enforced() -> None:
    world = GroupWorld()
    assert not errors(await ask(world, 15, {"groups": ["g"]}, 5)) & ACCESS_ERRORS
    found = await ask(world, 29, ANY_ACL, 3)
    assert (found.error_code, "authorizer.class.name" in found.error_message) == (ErrorCode.SECURITY_DISABLED, True)
    assert errors(await ask(world, 30, {"creations": [NEW_ACL] * 2}, 3)) == {ErrorCode.SECURITY_DISABLED}
    assert errors(await ask(world, 31, {"filters": [ANY_ACL]}, 3)) == {ErrorCode.SECURITY_DISABLED}


async def test_a_super_user_can_be_made_and_unmade_while_it_is_connected() -> None:
    world = world_with()
    client = world.client("ann")
    request, response = build(message(15, "Request"), {"groups": ["g"]}), message(15, "Response")
    codes = []
    for super_users in ("User:admin", "User:admin; User:ann", "User:admin"):
        world.enforce(**{"super.users": super_users})
        codes.append(ErrorCode.GROUP_AUTHORIZATION_FAILED in errors(await client.acall(request, response, 5)))
    assert codes == [True, False, True]


async def test_refused_topics_are_no_error_of_the_group() -> None:
    world = world_with(allow(O.DELETE, GROUP))
    found = await ask(world, 47, {"group_id": "g", "topics": [{"name": "events", "partitions": [PARTITION]}]}, 0)
    assert (found.error_code, found.topics[0].partitions[0].error_code) == (0, ErrorCode.TOPIC_AUTHORIZATION_FAILED)


async def test_large_requests_are_checked_in_every_part() -> None:
    world = world_with(allow(O.CREATE, TOPIC, "t-300"))
    names = [f"t-{number}" for number in range(600)]
    asked = {"topics": [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]}
    found = topics_of(await ask(world, 19, asked, 7))
    assert found == dict.fromkeys(names, 29) | {"t-300": 0}


async def test_other_requests_run_while_thousands_of_acls_are_listed() -> None:
    world = world_with(allow(O.DESCRIBE, CLUSTER), *(allow(O.READ, TOPIC, f"t-{number}") for number in range(3_000)))
    turns = 0

    async def count() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    everything = ANY_ACL | dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    other = asyncio.ensure_future(count())
    found = await describe_acls.handle(world.services, cast(Any, None), build(message(29, "Request"), everything))
    other.cancel()
    assert (len(found.resources), turns >= 3) == (3_001, True)


@pytest.mark.parametrize(("count", "matched"), [(3, [3] * 20), (6_000, [6_000] + [0] * 19)])
async def test_filters_that_match_many_acls_are_applied_one_after_the_other(count: int, matched: list[int]) -> None:
    world = world_with(*(allow(O.READ, TOPIC, f"t{number}") for number in range(count)))
    everything = ANY_ACL | dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    found = await delete_acls.handle(world.services, cast(Any, None), build(message(31, "Request"), {"filters": [everything] * 20}))
    assert [len(one.matching_acls) for one in found.filter_results] == matched
    assert not world.broker.image.acls
