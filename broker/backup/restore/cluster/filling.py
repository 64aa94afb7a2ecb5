"""Fills the log store of one broker with its share of a backup. Blocks, and only reads the bucket.

All replicas of a partition replay the same chain and end it with the same entries, so their logs are equal. A store that an earlier attempt has
filled in part is continued. Only partitions with losses begin again, because their logs do not show what is missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from broker.backup.archive import Archive, BackupError, Chain, Damaged, Manifest, Start, history_checksum, moment
from broker.backup.node_settings import live_settings
from broker.backup.restore.cluster.downloads import Downloads
from broker.backup.restore.cluster.flushing import Flusher, StartThread
from broker.backup.restore.cluster.losses import Indexes, Losses, whole_spans
from broker.backup.restore.cluster.metadata import saved_image
from broker.backup.restore.cluster.placing import size_of
from broker.backup.restore.cluster.replaying import apply_entries, begin, empty_at, next_entry, pieces_for, replay
from broker.config import NodeConfig
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.io.spare import this_memory
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.partition.observer import join_state
from broker.partition.partition import Partition, TopicConfig
from broker.partition.state import encode_command
from broker.remote.access import BucketAccess
from broker.remote.bucket import MissingObject
from broker.remote.requests import Requests
from raft.core.membership import encode, simple
from raft.core.replica_id import replica_of
from wal.api import GroupLog, StartState, WalStore

INDEXES_BYTES = 64 << 20
"""The memory budget for reading the indexes of tiered objects."""


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """A restored replica. `is_short`: it may end before offsets that groups have committed. `urls`: where its tiered records stay.

    `lines` and `causes`: see `Losses`.
    """

    group: bytes
    last_index: int
    next_offset: int
    is_short: bool
    lines: tuple[str, ...]
    causes: tuple[str, ...]
    urls: tuple[str, ...]

    def has_the_log_of(self, other: Outcome) -> bool:
        """Replicas differ only by their losses. Causes are not compared, because they repeat the words of the store."""
        return (self.last_index, self.next_offset, self._effects()) == (other.last_index, other.next_offset, other._effects())

    def _effects(self) -> list[str]:
        return [line for line in self.lines if line not in self.causes]


class End(msgspec.Struct, frozen=True, array_like=True):
    """Where a restored partition ends."""

    offset: int
    is_short: bool


@dataclass(frozen=True, slots=True)
class Source:
    """The backup that is restored. `image`: the metadata of the new cluster. `term`: of the entries that end its logs.

    `allows_partial`: see `Losses`.
    """

    archive: Archive
    buckets: BucketAccess
    manifest: Manifest
    image: MetadataImage
    term: int
    allows_partial: bool = False


@dataclass(slots=True)
class _Replica:
    """`is_older`: its chain is older than the cut, so its open transactions are not the ones that were committed then."""

    topic: TopicImage
    log: GroupLog
    chain: Chain
    losses: Losses
    is_older: bool
    urls: set[str]
    is_cut_short: bool = False

    @property
    def name(self) -> str:
        return f"{self.log.topic}-{self.log.partition}"

    def outcome(self) -> Outcome:
        log = self.log
        is_short = self.is_older or self.is_cut_short
        return Outcome(log.group_id, log.last_index, log.next_offset, is_short, (*self.losses.lines,), (*self.losses.causes,), (*sorted(self.urls),))


def share_of(image: MetadataImage, broker: int) -> Iterator[tuple[TopicImage, PartitionImage]]:
    """The partitions that `broker` downloads."""
    own = replica_of(broker)
    return ((topic, one) for topic in image.topics.values() for one in topic.partitions if own in one.first_voters)


def share_bytes(image: MetadataImage, manifest: Manifest, broker: int) -> int:
    return sum(size_of(manifest.chains.get(one.group_id, Chain())) for _, one in share_of(image, broker))


class Filling:
    """Use: `records`, then `groups` with the ends of all partitions of the cluster. Both return after an fsync, and raise BackupError.

    `note_loss` must remember a group durably before it returns. `had_losses`: the groups that it has got in earlier attempts.
    `start_thread`: see `Flusher`.
    """

    def __init__(
        self,
        source: Source,
        store: WalStore,
        config: NodeConfig,
        had_losses: Collection[bytes],
        note_loss: Callable[[bytes], None],
        start_thread: StartThread | None = None,
    ) -> None:
        self._source = source
        self._store = store
        self._flusher = Flusher(store, start_thread)
        self._config = config
        self._had_losses = had_losses
        self._note_loss = note_loss
        self._share = list(share_of(source.image, config.node_id))
        self._lost = saved_image(source.manifest).lost
        self._downloads = Downloads(source.archive, ())
        self._kept_bytes = 0

    @property
    def done_bytes(self) -> int:
        """Of `records`, with what earlier attempts have stored. Other threads may read it."""
        return self._kept_bytes + self._downloads.taken_bytes

    def records(self) -> list[Outcome]:
        """Restore all partitions but those of the groups."""
        share = [(topic, one) for topic, one in self._share if topic.name != GROUPS_TOPIC]
        replicas = [self._open(topic, one, again=one.group_id in self._had_losses) for topic, one in share]
        pieces = [piece for one in replicas for piece in pieces_for(one.chain, one.log)]
        self._downloads = Downloads(self._source.archive, pieces)
        self._kept_bytes = sum(size_of(one.chain) for one in replicas) - sum(piece.size_bytes for piece in pieces)
        settings = self._settings({topic.name: topic for topic, _ in share})
        without_commits = msgspec.structs.replace(self._source.manifest, committed=())
        tiered = []
        for one in replicas:
            if not one.chain.index:
                continue
            cut = without_commits if one.is_older else self._source.manifest
            with _named(one.name):
                partition, end_offset = replay(one.chain, self._downloads, self._flusher, one.log, settings[one.topic.name], cut, one.losses)
            one.is_cut_short = end_offset < one.chain.end_offset
            if partition.tier.spans:
                tiered.append((one, partition))
        if tiered:
            asyncio.run(self._check_tiered(tiered))
        self._flusher.flush()
        return [one.outcome() for one in replicas]

    def groups(self, ends: Mapping[bytes, End]) -> list[Outcome]:
        """Restore the positions of groups, and move back those that are beyond `ends`. May be repeated with other ends."""
        replicas = [self._open(topic, one, again=True) for topic, one in self._share if topic.name == GROUPS_TOPIC]
        downloads = Downloads(self._source.archive, (one.chain.start for one in replicas if one.chain.start))
        topics = self._source.image.topics.values()
        named = {(topic.name, one.partition): ends[one.group_id] for topic in topics for one in topic.partitions if one.group_id in ends}
        all_ends = {place: end.offset for place, end in named.items()}
        short_ends = {place: end.offset for place, end in named.items() if end.is_short}
        for one in replicas:
            with _named(one.name):
                start = self._groups_start(one, downloads)
            if start is not None:
                committed = () if one.is_older else self._source.manifest.committed
                begin(one.log, _groups_state(start.state, committed, all_ends if one.is_older else short_ends, one.losses))
        self._flusher.flush()
        return [one.outcome() for one in replicas]

    def _open(self, topic: TopicImage, partition: PartitionImage, again: bool) -> _Replica:
        """`again`: drop what the log has. So does one that a power cut has damaged."""
        manifest = self._source.manifest
        group = partition.group_id
        voters = encode(simple(partition.first_voters))
        log = self._store.groups.get(group)
        if log is None:
            log = self._store.create_group(group, topic.name, voters)
        elif again or log.quarantined:
            log.capture_state = None
            log.install_snapshot(0, 0, 0, voters)
            log.quarantine("")
            self._flusher.flush()
        # The replica that has voted for itself campaigns first.
        log.save_hard_state(self._source.term, partition.first_voters[0])
        losses = Losses(self._source.allows_partial, before_loss=partial(self._note_loss, group))
        is_older = group in self._lost or group in manifest.stale
        replica = _Replica(topic, log, manifest.chains.get(group, Chain()), losses, is_older, set())
        if is_older:
            losses.lines.append(_why_older(manifest, group, topic.name, replica.name))
        return replica

    def _settings(self, topics: Mapping[str, TopicImage]) -> dict[str, TopicConfig]:
        """This node's defaults only decide where segments end."""
        defaults = live_settings(self._config, self._source.image.broker_configs)
        found = {}
        for name, topic in topics.items():
            settings = TopicConfig.parse(topic.configs, defaults, self._config.storage.segment_size_bytes)
            found[name] = replace(settings, mirror=topic.origin.mirror) if topic.origin and not topic.origin.closed else settings
        return found

    def _groups_start(self, replica: _Replica, downloads: Downloads) -> Start | None:
        if replica.chain.start is None:
            return None
        try:
            return msgspec.msgpack.decode(downloads.take(replica.chain.start), type=Start)
        except Damaged as error:
            replica.losses.accept(replica.name, error)
        replica.is_older = True
        return _earlier_groups(self._source.archive, self._source.manifest, replica.log.group_id, replica.name, replica.losses)

    async def _check_tiered(self, tiered: Sequence[tuple[_Replica, Partition]]) -> None:
        """Read the index at the end of each tiered object."""
        urls = list(self._source.image.prefixes)
        budget = MemoryBudget(this_memory().portion(INDEXES_BYTES))
        indexes = Indexes(Requests(self._config.remote, self._source.buckets, budget, lambda: urls))

        async def check(replica: _Replica, partition: Partition) -> None:
            tier = partition.tier
            with _named(replica.name):
                spans = await whole_spans(indexes, tier.spans, partition.log_start_offset, replica.name, replica.losses, replica.urls)
            if spans != tier.spans:
                command = encode_command(msgspec.structs.replace(tier, version=tier.version + 1, spans=spans))
                apply_entries(self._flusher, partition, [next_entry(replica.log, command, 0)])

        await asyncio.gather(*(check(*one) for one in tiered))


@contextmanager
def _named(name: str) -> Iterator[None]:
    try:
        yield
    except BackupError as error:
        raise type(error)(f"{name}: {error}") from error


def _why_older(manifest: Manifest, group: bytes, topic: str, name: str) -> str:
    chain = manifest.chains.get(group)
    if group not in manifest.stale:
        return f"{name} {'is as in the last backup that had it' if chain else 'is empty'}, because it was lost in a forced recovery."
    if topic == TRANSACTIONS_TOPIC:
        return f"{name} had no leader, so the transactions that it was committing are aborted where they were still open."
    if chain is None:
        return f"{name} had no leader and was in no backup, so it is empty."
    lost = "later positions of its groups" if topic == GROUPS_TOPIC else f"any offsets from {chain.end_offset} on"
    return f"{name} had no leader, so it is as at {moment(manifest.stale[group])}; {lost} are lost."


def _earlier_groups(archive: Archive, manifest: Manifest, group: bytes, name: str, losses: Losses) -> Start | None:
    history = history_checksum(manifest.history)
    for backup in reversed(archive.backups()):
        if backup.history != history or backup.number >= manifest.number:
            continue
        with suppress(Damaged, MissingObject):
            older = archive.manifest(backup.number)
            piece = older.chains.get(group, Chain()).start
            if piece is None:
                break
            start = msgspec.msgpack.decode(archive.read(piece), type=Start)
            losses.lines.append(f"{name}: its groups have their positions of {moment(older.stale.get(group, older.time_ms))}.")
            return start
    losses.lines.append(f"{name}: its groups have lost their positions, and begin at their auto.offset.reset.")
    return None


def _groups_state(saved: StartState, committed: Collection[int], ends: Mapping[tuple[str, int], int], losses: Losses) -> StartState:
    """The state of a partition that has these groups and no records. Offsets of open transactions are aborted, unless `committed`."""
    groups = GroupsState()
    groups.restore(saved.data)
    for producer_id in {producer_id for entry in groups.entries.values() for producer_id in entry.pending}:
        groups.replay_marker(producer_id, producer_id in committed)
    losses.rewind(groups, ends)
    return saved._replace(data=join_state(empty_at(saved.next_offset), groups.capture()))
