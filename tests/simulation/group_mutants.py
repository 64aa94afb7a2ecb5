"""Mutants of consumer groups (KIP-848) and streams groups. The workloads `consumers` and `streams` find them."""

from __future__ import annotations

from broker.coordinator.groups.consumer import group as consumer_group
from broker.coordinator.groups.consumer import member as consumer_member
from broker.coordinator.groups.streams import heartbeat
from broker.coordinator.groups.streams.group import StreamsGroup
from broker.coordinator.groups.streams.member import Current
from tests.simulation.mutation import Mutant, Patch


def _revocation_not_awaited() -> list[Patch]:
    return [(consumer_member, "_may_use", lambda owned, partitions: False)]


def _member_record_stays() -> list[Patch]:
    return [(consumer_group, "_MEMBER_RECORDS", (consumer_group.RecordType.CURRENT, consumer_group.RecordType.TARGET))]


def _any_consumer_commits() -> list[Patch]:
    return [(consumer_group.ConsumerGroup, "check_commit", lambda *_: None)]


def _active_task_has_no_owner() -> list[Patch]:
    return [(Current, "active_since", lambda *_: None)]


def _each_member_is_a_process() -> list[Patch]:
    original = heartbeat._details
    return [(heartbeat, "_details", lambda caller, body, known: original(caller, body, known)._replace(process_id=body.member_id))]


def _any_streams_member_commits() -> list[Patch]:
    return [(StreamsGroup, "check_commit", lambda *_: None)]


CONSUMER_MUTANTS = {
    "consumer groups: a partition moves before it is revoked": Mutant(_revocation_not_awaited, "TwoOwners"),
    "consumer groups: a record of a member outlives it": Mutant(_member_record_stays, "StateGrows|NoProgress"),
    "consumer groups: a fenced member commits": Mutant(_any_consumer_commits, "went back"),
}
STREAMS_MUTANTS = {
    "streams groups: a task moves before it is revoked": Mutant(_active_task_has_no_owner, "TwoOwners"),
    "streams groups: the process of a member is ignored": Mutant(_each_member_is_a_process, "TwoCopiesInOneProcess"),
    "streams groups: a fenced member commits": Mutant(_any_streams_member_commits, "went back"),
}
