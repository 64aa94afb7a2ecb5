"""`chronik remove-lost-node`: remove a lost node from the groups of a stopped node.

A group of two voters needs both for every commit. When the disk of one is lost, the other has all acknowledged records, but cannot commit anything,
not even a membership change. This appends a configuration to its log in which the survivor is the only voter. In `__meta` it also unregisters the
lost broker, so that its old disk is refused if it returns.

Groups with more voters are not changed. A majority of them works without the lost node; without a majority, acknowledged records could be lost.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from crc32c import crc32c

from broker.metadata.records import BrokerUnregistered, Record, encode_records
from raft.core.membership import Membership, decode, encode, simple
from raft.core.replica_id import node_of
from wal.api import GroupLog
from wal.entry import META_GROUP, Entry, EntryKind
from wal.logs.store import WalStore


class Outcome(NamedTuple):
    """Result for one group with a replica on the lost node. `kept`: why it was not changed; "" if the survivor is the only voter now."""

    name: str
    kept: str


def remove_lost_node(store: WalStore, own: int, lost: int) -> list[Outcome]:
    """Make node `own` the only voter of its groups whose other voter is node `lost`. `store`: log of the stopped node `own`. Fsynced on return."""
    outcomes = []
    for log in store.groups.values():
        configurations = possible_configurations(log)
        if not any(node_of(replica) == lost for configuration in configurations for replica in configuration.electorate):
            continue
        kept = why_not_alone(configurations, own, lost) or (f"its replica here is damaged: {log.quarantined}" if log.quarantined else "")
        if not kept:
            last = configurations[-1]
            replica = max(replica for replica in last.electorate if node_of(replica) == own)
            learners = [learner for learner in last.learners if node_of(learner) not in (own, lost)]
            lead_alone(log, replica, learners, [BrokerUnregistered(lost)] if log.group_id == META_GROUP else [])
        outcomes.append(Outcome(f"{log.topic}-{log.partition}", kept))
    flush(store)
    return outcomes


def flush(store: WalStore) -> None:
    """Write and fsync everything that is staged."""
    while (job := store.next_flush()) is not None:
        job.run()
        job.complete()


def possible_configurations(log: GroupLog) -> list[Membership]:
    """The last committed configuration and all later ones. Any of them may be in force on other nodes."""
    before = [payload for index, payload in log.configurations if index <= log.committed_index]
    after = [payload for index, payload in log.configurations if index > log.committed_index]
    return [decode(payload) for payload in (*before[-1:], *after)]


def why_not_alone(configurations: Iterable[Membership], own: int, lost: int) -> str:
    """Why other replicas may have acknowledged records that `own` lacks; "" if every majority includes `own`."""
    for configuration in configurations:
        for voters in filter(None, (configuration.voters, configuration.voters_outgoing)):
            nodes = sorted(map(node_of, voters))
            if own not in nodes:
                return f"node {own} is not among its voters {nodes}"
            if len(voters) > 2:
                return f"it has the voters {nodes} and works while a majority of them is running"
            if not set(nodes) <= {own, lost}:
                return f"its other voter is on another node, of {nodes}"
    return ""


def highest_term(log: GroupLog) -> int:
    return max(log.hard_state.term, log.last_term)


def lead_alone(log: GroupLog, replica: int, learners: Collection[int], records: Sequence[Record] = (), term_min: int = 0) -> None:
    """Append a configuration with `replica`, ours, as the only voter, in a new term in which it has voted for itself, and then `records`.

    `term_min`: the lowest value for the new term.
    """
    term = max(highest_term(log) + 1, term_min)
    log.save_hard_state(term, replica)
    entries = [(EntryKind.CONFIGURATION, encode(simple([replica], learners)), 0)]
    if records:
        entries.append((EntryKind.DATA, encode_records(records), len(records)))
    log.append(_entries(log, term, entries))


def _entries(log: GroupLog, term: int, contents: Sequence[tuple[EntryKind, bytes, int]]) -> list[Entry]:
    entries, offset = [], log.next_offset
    for number, (kind, payload, records) in enumerate(contents, log.last_index + 1):
        entries.append(Entry(term, number, kind, (payload,), len(payload), crc32c(payload), offset, records))
        offset += records
    return entries
