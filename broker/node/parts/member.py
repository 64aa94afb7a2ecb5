"""Parts of a node that exist once it belongs to a cluster: Raft driver, replicas, coordinators and periodic work, created in order of dependency."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence, Set
from functools import partial

from broker.coordinator.coordination import Coordination
from broker.coordinator.runtime.internal_topics import TRANSACTIONS_TOPIC, InternalTopics
from broker.coordinator.transactions.calls import NodeContext, TransactionCalls
from broker.io.links import Links
from broker.io.steps import Steps
from broker.metadata.builder import INTERNAL_TOPICS
from broker.metadata.image import MetadataImage
from broker.metadata.joining.identity import Identity
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.mirrors import first_to_revert
from broker.metadata.peers import Peers
from broker.metadata.planning.default_replicas import configured_factor
from broker.metadata.replication.group import MetaGroup, SnapshotLimits
from broker.metadata.replication.membership import MetaMembers
from broker.metadata.replication.snapshots import SnapshotFiles
from broker.metadata.tasks import default_rate
from broker.mirror.context import MirrorContext
from broker.mirror.service import Mirrors
from broker.node.parts.backups import Backups
from broker.node.parts.base import NodeBase
from broker.node.parts.clock_reader import ClockReader
from broker.node.parts.consumer_lag import ConsumerLag, GroupLags
from broker.node.parts.events import NodeEvents
from broker.node.parts.remote import Remote
from broker.node.parts.tracing import Tracing
from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext
from broker.partition.partition import Partition
from broker.partition.read_cache import READ_CACHE_BYTES, ReadCache
from broker.partition.resends import Resends
from broker.remote.requests import TRANSFERS
from broker.replicas.agreement import METHOD_COMPACTED, METHOD_MARKERS, Agreement
from broker.replicas.attention import Attention
from broker.replicas.cleaning import Cleaning
from broker.replicas.converted import ConvertedTopics
from broker.replicas.copying import Copying
from broker.replicas.cpu_race import METHOD_CPU_RACE, CpuRace
from broker.replicas.deletion import Deletions
from broker.replicas.ends import PartitionEnds
from broker.replicas.expiry import ProducerSweep
from broker.replicas.full_disk import METHOD_HAS_ROOM, FullDisk
from broker.replicas.group_views import alive_nodes
from broker.replicas.housekeeping import Housekeeping, Job
from broker.replicas.lag_log import LagTimes, LagWarnings
from broker.replicas.large_batches import LargeBatches, space_error
from broker.replicas.leadership import METHOD_CHANGE, METHOD_HOLD, Leadership
from broker.replicas.limping import METHOD_LIMPING, Limping
from broker.replicas.log_starts import LogStartLookup
from broker.replicas.memory import LOG, READ_CACHE, CacheShrinker, MemoryWatch
from broker.replicas.move_limits import MoveLimits
from broker.replicas.ranges import RangeSwitch
from broker.replicas.reassignment import METHOD_IS_MEMBER, Reassignments
from broker.replicas.repair import DamagedFiles, Repair
from broker.replicas.retention import Retention
from broker.replicas.roll_call import roll_call
from broker.replicas.scrubbing import Limits, ProgressFile, Scrubbing
from broker.replicas.slow_cpu import SlowCpu
from broker.replicas.slow_disk import SlowDisk
from broker.replicas.starts import LogStarts
from broker.replicas.table import Replicas
from broker.replicas.throttling import METHOD_SHARE, Throttling
from broker.replicas.unreachable import UnreachableLeaders
from broker.restores.cluster.positions import GroupPositions
from broker.restores.cluster.replaced import ReplacedTopics
from broker.restores.cluster.view import ClusterView
from broker.restores.facts.sources import Sources
from broker.restores.task.running import RestoreContext
from broker.restores.task.service import ControllerContext, TopicRestores
from broker.settings import ORDINARY_MESSAGE_BYTES, int_setting
from broker.settings.broker import KEEP_DELETED
from broker.shares.base.cluster import Cluster
from broker.shares.base.context import ShareContext
from broker.shares.service import ShareService
from broker.tiering.inspection import METHOD_INSPECT, inspect
from broker.tiering.reads import Reads
from broker.tiering.service import TierContext, Tiering, TierSettings
from chronik._kafka.records.expansion import ExpansionLimit
from raft.core.core import CoreLimits, Role
from raft.driver import Driver, DriverSettings, World
from raft.group import RaftGroup
from raft.peer import Timing
from raft.promises import PromiseFile
from raft.wire import NodeIdentity
from wal.entry import META_GROUP, GroupId
from wal.snapshot import SnapshotStore


class Member:
    """Created when `__meta` is on disk. The constructor opens all recovered groups; `serve` starts the periodic work."""

    def __init__(self, base: NodeBase, identity: Identity, short_of_disk: Callable[[], Collection[int]], unfit: Callable[[], frozenset[int]]) -> None:
        """`short_of_disk`, `unfit`: see `Health`."""
        self._base = base
        self.identity = identity
        config, store, clock = base.config, base.store, base.clock
        pending_bytes_max = base.memory.part(config.raft.max_pending_bytes)
        memory = self.memory = MemoryWatch(store, base.pressure, clock, base.memory.account(LOG), pending_bytes_max)
        self.driver = _driver(base, identity, NodeEvents(base.leaders, base.flush_ms, base.slowest_flush, memory, base.failure))
        self.driver.catching_up.report_memory = base.memory.account("followers").set
        base.failure.stop_first(self.driver.stop)
        self._unfit = unfit
        base.machine.policy = _policy(base, self.driver, unfit)
        self.clocks = ClockReader(base.time, clock, base.links, base.tasks, lambda: alive_nodes(self.driver))

        self.remote = Remote(base)
        self.transactions, self.coordination = self._coordinators(base)
        self.retention = Retention(int_setting(base.settings, "log.retention.check.interval.ms"), base.time.ages, lambda: base.store.disk_full)
        self._large_batches = LargeBatches(base.controller, base.image, base.tasks)
        self._tier_settings = TierSettings(config.remote.url)
        context = self._partition_context(base)
        snapshots = SnapshotStore(base.files, str(config.storage.snapshot_dir), config.storage.snapshot_compression, config.storage.snapshots_kept)
        files = SnapshotFiles(base.files, snapshots)
        self.starts = LogStarts(self.driver, files, base.links.send_snapshot)
        self.replicas = Replicas(self.driver, store, base.leaders, context, self._topic_config, identity.generation, self.starts)

        limits = SnapshotLimits(config.raft.snapshot_log_size_threshold, config.raft.log_compaction_threshold)
        self.meta = MetaGroup(self.driver, base.machine, base.leaders, files, base.disk, base.links.send_snapshot, limits)
        self.meta_group = self.meta.open(store.groups[META_GROUP], max(identity.generation, identity.meta_generation))
        self.meta_members = MetaMembers(self.meta_group, base.links.address_of)
        self.replicas.open_recovered(base.image(), {GroupId(group): number for group, number in identity.replica_generations})

        self.leadership = Leadership(self.driver, base.leaders, base.image, base.settings, base.links, base.tasks)
        self._reassignments = Reassignments(self.replicas, self.leadership, base.controller, base.image, base.links, base.tasks)
        self._repair = Repair(
            self.replicas, base.controller, base.image, base.links, base.tasks, DamagedFiles(base.directory, base.quarantine, base.disk)
        )
        move_limits = MoveLimits(base.image, base.leaders, lambda: default_rate(base.settings))
        self._throttling = Throttling(self.driver, self.replicas.by_id, base.settings, move_limits, base.links, base.tasks)
        base.leaders.add_listener(self._throttling.update)
        self._deletions = Deletions(self.replicas, base.controller, base.image, base.tasks)
        self._converted = ConvertedTopics(base.files, base.directory, base.controller, base.image, base.tasks)
        self._full_disk = FullDisk(store, self.driver, base.leaders, self.leadership, base.links, base.tasks)
        limping = self.limping = Limping(self.driver, self.leadership, memory, base.links, base.tasks, base.troubles)
        self.slow_disk = SlowDisk(self.driver, limping, self.leadership, base.tasks)
        self._cpu_race = CpuRace(base.cpu, base.clock, base.links)
        self._slow_cpu = SlowCpu(self.driver, limping, self._cpu_race, memory, base.tasks)
        self._unreachable = UnreachableLeaders(
            base.leaders, lambda: alive_nodes(self.driver), lambda: frozenset(self.driver.peers), base.links, base.tasks
        )
        self._lag_warnings = LagWarnings(self.driver)
        self._lag_times = LagTimes(self.driver)
        self.attention = Attention(self.driver, base.image, self._is_at_rest)
        self.copying = Copying(self.driver)
        self._agreement = Agreement(self.driver, base.links, base.tasks, self._holders)
        self._ranges = RangeSwitch(store, base.disk, base.controller, base.image, base.tasks)
        self.cleaning = Cleaning(
            clock,
            base.time.ages,
            base.settings,
            self._agreement.removable,
            self._holders,
            base.start_helper,
            base.troubles,
            self._kept_from,
            base.portion,
            self._agreement.last_markers,
        )
        ends = PartitionEnds(base.node_id, self.replicas.by_id, base.leaders, base.links, clock)
        self._log_starts = LogStartLookup(self.coordination.sparing, ends, base.tasks.spawn)
        self.shares = self._shares(base, context)
        self.retention.queues = self.shares.holds
        self.consumer_lag, self.lags, self.tracing = self._observers(base, ends)
        self.mirrors = Mirrors(self._mirror_context(base, ends))
        self._backups = self._make_backups(base) if config.remote.url else None
        self.tiering = Tiering(self._tier_context(base, short_of_disk), self.remote.tier_store, self.remote.cache)
        cluster = ClusterView(self.shares.cluster.peers, base.image, self.replicas.by_id, self.shares.positions, lambda: alive_nodes(self.driver))
        self.positions = GroupPositions(self.coordination, cluster)
        self.replaced = ReplacedTopics(self.coordination.groups, self.transactions.service.coordinators, cluster)
        self.restore_sources = Sources(self.remote.cache.requests, cluster, self.replaced, self.positions)
        self.restores = self._restores(base, cluster, short_of_disk)
        self.scrubbing = _scrubbing(base)
        sweep_interval_ms = int_setting(base.settings, "producer.id.expiration.check.interval.ms")
        self._producer_sweep = ProducerSweep(self.replicas.by_id, base.memory.limit_bytes, sweep_interval_ms)
        self._housekeeping = self._periodic_work()
        self._serve_calls(base.links)

    def _coordinators(self, base: NodeBase) -> tuple[TransactionCalls, Coordination]:
        ages = base.time.ages
        surroundings = NodeContext(base.node_id, base.clock, base.wall_time_ms, base.settings, base.image, base.leaders, base.troubles, ages)
        transactions = TransactionCalls(surroundings, self._partition, self.driver.calls, base.links, base.controller, base.tasks, base.incarnation)
        internal_topics = InternalTopics(base.controller, base.image, base.settings)
        coordination = Coordination(internal_topics, base.image, base.settings, base.clock, base.wall_time_ms, troubles=base.troubles, ages=ages)
        coordination.add(TRANSACTIONS_TOPIC, transactions.observe)
        coordination.groups.fit_to_budget(base.memory, "group requests")
        transactions.service.coordinators.fit_to_budget(base.memory, "transaction requests")
        return transactions, coordination

    def _partition_context(self, base: NodeBase) -> PartitionContext:
        store, memory = base.store, self.memory
        return PartitionContext(
            clock=base.clock,
            wall_time_ms=base.wall_time_ms,
            disk_full=lambda: store.disk_full,
            pending_bytes_changed=memory.pending_bytes_changed,
            node_id=base.node_id,
            read_cache=_read_cache(base, memory),
            observe=self.coordination.observe,
            verify=self.transactions.service.verifier.verify,
            run_on_thread=base.disk.submit_records,
            schemas=base.schemas,
            expansion=ExpansionLimit(base.memory.limit_bytes, lambda: base.memory.short),
            overfull=lambda: memory.pending_bytes > 2 * memory.pending_bytes_max,
            large_batch_error=lambda size_bytes: self._large_batches.ask() or space_error(store, base.troubles, size_bytes),
            check_retention=self.retention.check_soon,
            journal_full=store.is_journal_full,
            remote=Reads(self.remote.cache, base.clock, base.tasks, base.troubles),
            resends=Resends(),
            outage_number=lambda: base.image().outage.number,
        )

    def _topic_config(self, configs: Mapping[str, str]) -> TopicConfig:
        parsed = TopicConfig.parse(configs, self._base.settings, self._base.config.storage.segment_size_bytes)
        if parsed.max_message_bytes > ORDINARY_MESSAGE_BYTES:
            self._large_batches.ask()  # now, so that the first batch needs no retry
        return self._tier_settings.fit(parsed)

    def _periodic_work(self) -> Housekeeping:
        """The essential jobs change replicas or the members of partitions."""
        essential: list[Job] = [self._watch_groups, self._watch_meta, self._repair.run, lambda _: self._reassignments.remove_moved()]
        optional: list[Job] = [
            self.clocks.run,
            partial(self._base.clock_file.maybe_save, self._base.disk),
            self.copying.run,
            self._unreachable.run,
            self._producer_sweep.run,
            self._full_disk.run,
            self._log_starts.run,
            self._throttling.run,
        ]
        optional += [lambda _: self._deletions.run(), self._agree, self._reconcile, self._delete_old, self._scrub, self._compact, self.mirrors.run]
        optional += [self.shares.table.sweep, self.slow_disk.run, self._slow_cpu.run, self.limping.keep_aside]
        optional += [self._tier, self.remote.prefix.run, self.restores.run, partial(self.shares.holds.measure, self.replicas.by_id)]
        optional += [self.shares.expiry.run]
        optional += [self._backups.run] if self._backups is not None else []
        return Housekeeping(self._base.clock, essential, self._base.failure.fail, optional, self.replicas.by_id, self._base.is_starved)

    def _serve_calls(self, links: Links) -> None:
        """Serve requests of other members."""
        links.serve(METHOD_CHANGE, self.leadership.serve_transfer)
        links.serve(METHOD_HOLD, self.leadership.serve_hold)
        links.serve(METHOD_IS_MEMBER, self._reassignments.serve_is_member)
        links.serve(METHOD_COMPACTED, self._agreement.serve)
        links.serve(METHOD_MARKERS, self._agreement.serve_markers)
        links.serve(METHOD_HAS_ROOM, self._full_disk.serve_has_room)
        links.serve(METHOD_INSPECT, self.inspect_remote)
        links.serve(METHOD_LIMPING, self.slow_disk.serve_limping)
        links.serve(METHOD_CPU_RACE, self._cpu_race.serve)
        links.serve(METHOD_SHARE, self._throttling.serve_share)

    def _has_room(self) -> bool:
        """Mirrors and restores stop long before producers would be paused. Downloads do not count, because only writing them frees their memory."""
        base = self._base
        lacks_memory = base.memory.is_nearly_used_up_without(base.memory.account(TRANSFERS))
        short = base.pressure.paused or base.store.disk_full or lacks_memory
        return not short and self.memory.pending_bytes <= self.memory.pending_bytes_max // 4

    def _restores(self, base: NodeBase, cluster: ClusterView, short_of_disk: Callable[[], Collection[int]]) -> TopicRestores:
        context = RestoreContext(base.clock, cluster, self.remote.cache.requests, base.tasks.spawn, self._has_room, short_of_disk, self.replaced)
        return TopicRestores(context, ControllerContext(base.controller, self._controls, self.positions, base.wall_time_ms))

    def _mirror_context(self, base: NodeBase, ends: PartitionEnds) -> MirrorContext:
        return MirrorContext(
            node_id=base.node_id,
            clock=base.clock,
            wall_time_ms=base.wall_time_ms,
            image=base.image,
            settings=base.settings,
            controller=base.controller,
            links=base.links,
            tasks=base.tasks,
            memory=base.memory,
            partitions=self.replicas.by_id,
            ends=ends,
            coordination=self.coordination,
            alive=lambda: alive_nodes(self.driver),
            has_room=self._has_room,
            read_shares=self.shares.positions.read,
            set_shares=self.shares.administration.copy_positions,
            store_position=self.shares.positions.store,
            stored_positions=self.shares.positions.stored,
            new_id=base.random_id,
        )

    def _tier_context(self, base: NodeBase, short_of_disk: Callable[[], Collection[int]]) -> TierContext:
        return TierContext(
            node_id=base.node_id,
            clock=base.clock,
            wall_time_ms=base.wall_time_ms,
            ages=base.time.ages,
            image=base.image,
            partitions=self.replicas.by_id,
            links=base.links,
            tasks=base.tasks,
            troubles=base.troubles,
            queues=self.shares.holds,
            alive=lambda: alive_nodes(self.driver),
            controls=self._controls,
            new_id=base.random_id,
            check_interval_ms=int_setting(base.settings, "log.retention.check.interval.ms"),
            short_of_disk=short_of_disk,
            pins=self.remote.pins,
        )

    def _controls(self) -> bool:
        return self.meta_group.serving and self.meta_group.lease_valid()

    @property
    def backups(self) -> Backups | None:
        """None unless this node has a bucket, and any node has remote.backup_interval."""
        return self._backups if self._base.remote.backup_interval_ms else None

    def _make_backups(self, base: NodeBase) -> Backups:
        return Backups(base, self.replicas.by_id, self.transactions.service, self.remote, self._controls, lambda: alive_nodes(self.driver))

    async def inspect_remote(self, _sender: int, payload: bytes) -> bytes:
        return await inspect(self.tiering, self.backups.status() if self.backups is not None else None, payload)

    def _tier(self, now_ms: int) -> None:
        if self.tiering.store.url or self.retention.found_tiered:
            self.tiering.run(now_ms)

    def _shares(self, base: NodeBase, partitions: PartitionContext) -> ShareService:
        context = ShareContext(partitions, base.image, base.settings, base.memory, base.troubles, base.time.ages)
        cluster = Cluster(Peers(base.node_id, base.leaders, base.links), self.coordination.groups, base.controller, base.tasks)
        return ShareService(context, cluster, self.replicas.by_id, self._partition)

    def _observers(self, base: NodeBase, ends: PartitionEnds) -> tuple[ConsumerLag, GroupLags, Tracing]:
        """Consumer lag as this node knows it, consumer lag of the cluster, and traces of requests."""

        def alive() -> frozenset[int]:
            return alive_nodes(self.driver)

        partitions, links = self.replicas.by_id, base.links
        own = ConsumerLag(self.coordination.groups.leading, ends, base.image, base.clock, base.wall_time_ms, base.tasks, self.shares)
        tracing = Tracing(base.sampler, partitions, base.image, links, alive, base.clock, base.node_id)
        return own, GroupLags(base.node_id, lambda: own.groups, links, alive), tracing

    def _partition(self, group: GroupId) -> Partition | None:
        """For markers of transactions, which also end in deleted topics that can be restored."""
        return self.replicas.by_id.get(group) or self.replicas.hidden.get(group)

    def memory_parts(self) -> dict[str, tuple[int, int]]:
        """(used bytes, limit) of the parts that have a limit of their own."""
        store, groups, transactions = self._base.store, self.coordination.groups, self.transactions.service.coordinators
        return {
            "log cache": (store.cache.size_bytes, store.settings.cache_bytes),
            "pending entries": (self.memory.pending_bytes, self.memory.pending_bytes_max),
            "state machine of groups": (groups.memory_bytes(), groups.stored_bytes_max),
            "state of share groups": (self.shares.table.stored_bytes, self.shares.table.stored_bytes_max),
            "state machine of transactions": (transactions.memory_bytes(), transactions.stored_bytes_max),
        }

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Apply a new metadata image."""
        brokers_changed = old.broker_configs is not new.broker_configs or old.brokers is not new.brokers
        if brokers_changed and self._base.follow(new):
            self.remote.configure(self._base.remote)
            self.replicas.configure_all(new)  # settings of brokers are the defaults of topics
            self._base.machine.policy = _policy(self._base, self.driver, self._unfit)
        self.replicas.on_image(old, new)
        if old.broker_configs is not new.broker_configs or old.topics is not new.topics or old.tasks is not new.tasks:
            self._throttling.check_all(self._base.clock.now_ms())
        if old.brokers is not new.brokers:
            self.leadership.complete_voters()
        self.coordination.on_image(old, new)
        self.mirrors.on_image(old, new)

    def serve(self) -> None:
        """The node is registered, and its metadata image is current: create missing replicas and start the periodic work."""
        self.replicas.metadata_is_current(self._base.image())
        self._housekeeping.start()
        self._base.watchdog.on_tick = self._slow_cpu.observe
        self.transactions.service.start()

    async def stop(self) -> None:
        """Stop the periodic work and transfer leaderships to other nodes."""
        self._housekeeping.stop()
        self._base.watchdog.on_tick = None
        self.mirrors.stop()
        self.transactions.service.stop()
        if not self.driver.stopped:
            await self.leadership.hand_over()
        self._base.tasks.stop()

    # -- periodic work --------------------------------------------------------------------------------------------

    def _is_at_rest(self, group: RaftGroup, gone: Set[int]) -> bool:
        """Whether the ISR and the members of a group do not change as time passes. If this node does not lead it, its leader cares for them; `__meta`
        and the partitions of deleted topics have none that matter here."""
        if group.core.role != Role.LEADER or group.group_id not in self.replicas.by_id:
            return True
        return self._reassignments.is_settled(group) and self.replicas.is_stable(group, gone)

    def _watch_groups(self, _now_ms: int) -> Steps[None]:
        return self.attention.visit(self._look_at)

    def _look_at(self, groups: Sequence[RaftGroup]) -> None:
        self.replicas.sweep_isr(groups)
        self._lag_warnings.run(groups)
        self._lag_times.run(groups, self._base.clock.now_ms(), int_setting(self._base.settings, "replica.lag.time.max.ms"))
        self._reassignments.lead(groups)
        self._throttling.update_listed(groups)  # directly after new replicas were added
        self._producer_sweep.note_active(groups)

    def _watch_meta(self, now_ms: int) -> None:
        self.meta.maybe_snapshot(self.meta_group)
        self.meta.publish_isr(self.meta_group, now_ms, int_setting(self._base.settings, "replica.lag.time.max.ms"))

    def _delete_old(self, now_ms: int) -> None:
        if self._converted.pending:
            self._converted.run()
        else:
            self.retention.run(now_ms, self.replicas.by_id)

    def _scrub(self, _now_ms: int) -> None:
        self.scrubbing.run(self.replicas.by_id)

    def _holders(self, group: GroupId) -> frozenset[int]:
        return self._base.image().holders(group)

    def _kept_from(self, topic: str, partition: int) -> int | None:
        return first_to_revert(self._base.image(), topic, partition)

    def _compact(self, now_ms: int) -> None:
        self._ranges.run(now_ms, self.replicas.by_id.values(), self.cleaning.passes)
        if not self.remote.pins.logs_pinned:
            self.cleaning.run(now_ms, self.replicas.by_id)

    def _agree(self, now_ms: int) -> None:
        self._agreement.run(now_ms, self.replicas.by_id)

    def _reconcile(self, now_ms: int) -> Steps[None]:
        if self._base.machine.serving:
            yield from self.leadership.reconcile(now_ms)
        else:
            self.leadership.follow(now_ms)


def _policy(base: NodeBase, driver: Driver, unfit: Callable[[], frozenset[int]]) -> ControllerPolicy:
    def leader_epoch(group: GroupId) -> int:
        return max(base.leaders.leader_of(group)[1], driver.groups[group].term if group in driver.groups else 0)

    return ControllerPolicy(
        leader_epoch=leader_epoch,
        default_partitions=int_setting(base.settings, "num.partitions"),
        default_replication_factor=configured_factor(base.settings),
        available=lambda: alive_nodes(driver),
        unfit=unfit,
        roll_call=partial(roll_call, driver),
        broker_settings=lambda: base.settings,
        keep_deleted_ms=lambda: int_setting(base.settings, KEEP_DELETED),
        wall_time_ms=base.wall_time_ms,
        passed_ms=base.time.passed_ms,
        has_issuer=base.config.issuer is not None,
    )


def _read_cache(base: NodeBase, watch: MemoryWatch) -> ReadCache:
    """Like the log cache, it shrinks when memory is short."""
    cache = ReadCache(base.memory.part(READ_CACHE_BYTES), base.memory.account(READ_CACHE).add, base.clock)
    base.memory.subscribe(CacheShrinker(base.memory, (base.store.cache, cache), watch.check, base.clock).changed)
    return cache


def _scrubbing(base: NodeBase) -> Scrubbing:
    storage = base.config.storage
    lag_ms = int_setting(base.settings, "replica.lag.time.max.ms")
    limits = Limits(storage.scrub_bytes_per_second, 1000 * storage.scrub_interval_s, lag_ms)
    checked = ProgressFile(base.files, base.directory, base.disk)
    return Scrubbing(base.node_id, base.clock, base.wall_time_ms, limits, base.leaders.others_in_sync, checked)


def _driver(base: NodeBase, identity: Identity, events: NodeEvents) -> Driver:
    config, raft = base.config, base.config.raft
    message_bytes = config.network.max_message_size_bytes
    timing = Timing(raft.heartbeat_interval_ms, raft.election_timeout_ms, raft.election_timeout_ms_max)
    limits = CoreLimits(message_bytes, raft.max_in_flight if raft.enable_pipeline else 1, 64 << 20, raft.max_payload_entries)
    world = World(base.clock, base.sampler.timed(base.disk), base.links.network, base.random)
    own = NodeIdentity(bytes.fromhex(identity.cluster_id), base.node_id, base.incarnation)
    settings = DriverSettings(
        timing,
        limits,
        max_message_bytes=message_bytes,
        max_uncommitted_entries=raft.max_pending_entries,
        gather_ms=raft.commit_batch_timeout_ms,
        essential_topics=INTERNAL_TOPICS,
    )
    settings = settings._replace(waited_ms=base.clock.now_ms() - base.started_ms, max_catch_up_bytes=base.memory.part(settings.max_catch_up_bytes))
    driver = Driver(own, base.store, world, settings, events)
    driver.context.promises.open(PromiseFile(base.files, base.directory), base.started_ms, lambda: is_finalized(base.image(), RELEASE_0_3))
    return driver
