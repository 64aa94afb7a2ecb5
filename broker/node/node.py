"""Composition root: creates the parts of a node, starts and stops them in order.

Start: data directory and recovery, Raft listener, check for an older copy, find or create the cluster, `__meta`, partitions, registration, Kafka
listener, admin interface. A fatal error (a failed fsync, a broken invariant) stops all acknowledgements at once, then ends the process with its
cause.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

from broker.config import AdminConfig, NodeConfig
from broker.io.environment import Environment, this_machine
from broker.io.machine import descriptors_for_clients
from broker.io.tasks import OneAtATime
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage
from broker.network.dispatcher import Dispatcher
from broker.network.limits import ConnectionLimits
from broker.network.listener import KafkaListener
from broker.node.administration.deleted_topics import DeletedTopics
from broker.node.administration.diagnostics import Diagnostics
from broker.node.administration.first_topics import FirstTopics
from broker.node.administration.gateway_host import GatewayHost
from broker.node.administration.kafka_requests import Administration
from broker.node.administration.movement import Movement
from broker.node.administration.operations import Operations
from broker.node.administration.quorum import Quorum
from broker.node.administration.replica_growth import ReplicaGrowth
from broker.node.administration.room import Room
from broker.node.administration.spreading import Spreading
from broker.node.administration.task_runner import TaskRunner
from broker.node.administration.tunnels import Tunnels
from broker.node.apis import register_all
from broker.node.broker import ServingBroker
from broker.node.health.addresses import client_addresses
from broker.node.health.error_watch import ErrorWatch
from broker.node.health.exposure import PortWarnings
from broker.node.health.health import Health
from broker.node.health.history import History, Levels
from broker.node.health.replacement import Replacement
from broker.node.health.setting_warnings import SettingWarnings
from broker.node.health.status import NodeView
from broker.node.inspector import Inspector
from broker.node.joining import Joining
from broker.node.older_copy import check_not_older
from broker.node.parts.base import NodeBase, number
from broker.node.parts.member import Member
from broker.node.parts.ports import Ports
from broker.node.parts.progress import Progress
from broker.node.term_jump import jump_terms, wait_for_clock
from broker.node.witness import Witness
from broker.partition.api import Partitions
from broker.refused import Refused
from broker.replicas.commit_marks import CommitMarks, MarkFile, apply_marks
from broker.replicas.housekeeping import Housekeeping
from broker.replicas.loads import Loads
from broker.replicas.lost_entries import LostEntries, unsaved_reason
from chronik._base.errors import ConflictError, DamageError
from wal.entry import META_GROUP, GroupId
from wal.logs.store import WalStore

log = logging.getLogger("chronik_server")

STOP_GRACE_MS = 3_000
DISK_GRACE_S, DISK_GRACE_FAILED_S = 5.0, 0.2
FAREWELL_S = 0.3
ADMIN_BEFORE_READY_S = 3.0
CONNECTIONS_MAX = 2**31 - 1


class AdminServer(Protocol):
    async def stop(self) -> None: ...


ServeAdmin = Callable[[NodeView, Operations, Movement, Diagnostics, AdminConfig], Awaitable[AdminServer]]
RESTART = -1
"""Result of `run_node`: the node has stopped, and its process must start it again."""
OnListen = Callable[[Dispatcher, KafkaListener, WalStore, Partitions], None]


class ClientSide:
    """Kafka listener, dispatcher and handlers."""

    def __init__(self, base: NodeBase, member: Member, health: Health) -> None:
        config, settings = base.config, base.settings
        quorum = Quorum(member.meta_group, base.image, base.links, base.clock)
        broker = ServingBroker(
            base.node_id,
            base.clock,
            base.machine,
            base.leaders,
            member.replicas,
            base.controller,
            Administration(config, member.replicas, member.leadership, quorum, health.held),
            member.transactions.service,
            member.coordination,
            member.shares,
            settings,
            base.time,
        )
        self.dispatcher = Dispatcher(base.stats)
        services = register_all(broker, self.dispatcher, budget=base.memory, sampler=base.sampler)
        self.services = services
        self._authentication, self._authorizer = services.authentication, services.authorizer
        limits = ConnectionLimits(
            frame_bytes=number(settings, "socket.request.max.bytes", 100 << 20),
            idle_ms=number(settings, "connections.max.idle.ms", 600_000),
            descriptors=descriptors_for_clients(base.descriptors),
        )
        connections = number(settings, "max.connections", CONNECTIONS_MAX)
        self.listener = KafkaListener(self.dispatcher, base.clock, base.stats, base.pressure, limits, connections, base.memory)
        self.listener.administrative_turns.give_way = member.driver.is_writing
        self.dispatcher.warn = self.listener.warn
        self._authorizer.warn = self.listener.warn
        self._authorizer.update(base.image())
        self._throttling = services.throttling
        self._throttling.update()
        self.listener.admit = self._throttling.addresses.admit
        self._authentication.attach(self.listener, config.open_listeners)
        self.ports = Ports(base, self.listener, member.limping.stand_aside, health.wants_clients)
        self._base = base

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Apply settings, users, ACLs and quotas that have changed."""
        if old.brokers is not new.brokers or old.broker_configs is not new.broker_configs:
            self.ports.update()
        self.listener.max_connections = number(self._base.settings, "max.connections", CONNECTIONS_MAX)
        self._authorizer.update(new)
        self._throttling.update()
        self._authentication.changed(old, new)

    async def stop(self, grace_ms: int) -> None:
        self.ports.stop()
        self._authentication.stop()
        self.services.broker.shares.sessions.end_idle_waits()
        await self.listener.stop(grace_ms)
        await self.dispatcher.stop()


class Node:
    """One running node."""

    def __init__(self, config: NodeConfig, environment: Environment, on_listen: OnListen | None = None) -> None:
        self._on_listen = on_listen
        self.base = NodeBase(config, environment)
        self.progress = Progress()
        self.restart = asyncio.Event()  # set when an operator restarts this node
        self._task_notes: dict[int, str] = {}
        self.health = Health(self.base, self.progress, self._task_notes)
        self.view = NodeView(self.base, self.progress, self.health)
        self._witness = Witness(self.base, self.health.neighbours.last_report)
        self._room = Room(self.base, self.progress, self.health)
        self._movement = Movement(self.base, self.health, self._room)
        self._spreading: Spreading | None = None
        self._operations = Operations(self.base, self.progress, self.health, self._room)
        self._history = History(self.base.stats, self.base.sampler, self.base.wall_time_ms, self._levels)
        watched = (self.health.run, self._watch_groups, self._spread, self._room.run, self._history.run)
        self._watch = Housekeeping(self.base.clock, (), self.base.failure.fail, watched, self.base.store.groups, self.base.is_starved)
        self.diagnostics = Diagnostics(self.base, self.progress, self.health.local_tasks, self._gateway_host())
        self._warnings = SettingWarnings()
        self._port_warnings = PortWarnings()
        self._clients: ClientSide | None = None
        self._admin: AdminServer | None = None
        self._tasks: Housekeeping | None = None
        self._reporting = OneAtATime(self.base.tasks.spawn)

    async def start(self) -> None:
        """Join the cluster and open the Kafka port. Errors are explained to the user by `cli.exits`."""
        base, progress = self.base, self.progress
        self._witness.serve()
        await base.links.start(base.incarnation)
        if base.config.cluster_enabled:
            raft, text = base.config.raft, "Raft on %s: heartbeat every %d ms, election timeout %d to %d ms"
            log.info(text, base.links.own_address, raft.heartbeat_interval_ms, raft.election_timeout_ms, raft.election_timeout_ms_max)
        lost = LostEntries(base.files, base.quarantine, base.store.quarantined, base.disk, base.troubles, base.tasks.spawn)
        joining = Joining(base, progress, lost)
        joining.serve_peers()
        start = await check_not_older(base, self._witness, progress)
        if not start.is_remembered:
            await wait_for_clock(base)
        found = await joining.find()
        marks = MarkFile(base.files, base.directory)
        apply_marks(marks.load(), base.store.groups)
        member = Member(base, joining.create_meta(found), self.health.short_of_disk, lambda: self.health.unfit)
        if not start.is_remembered:
            jump_terms(base, member)
        self._take_part(joining, member)
        base.tasks.spawn(joining.watch_meta(member, self.health.has_sound_meta_source, self.restart.set), essential=True)
        progress.stage = "catching_up"
        await joining.register(member, start.evidence)
        base.write_seal()
        await member.clocks.read()  # before this node takes its own clock for right
        member.serve()
        await joining.wait_until_formed(member)
        runner = TaskRunner(base, progress, member, self._task_notes, self.restart.set)
        runner.watch = self.health.restart_watch
        replacement = Replacement(base, member.driver, self.health.disk)
        self.health.replacement = replacement
        self._movement.loads = Loads(member.replicas.by_id)
        self._spreading = Spreading(base, self.health, self._movement)
        first_topics = FirstTopics(base)
        growth = ReplicaGrowth(base, self.health, self._room)
        jobs = (runner.run, replacement.run, first_topics.run, DeletedTopics(base, self.health).run, growth.run)
        await first_topics.create()  # before the first client can ask for them
        guards = (lost.run, CommitMarks(base.store, marks, base.disk).run) if base.config.cluster_enabled else ()
        self._tasks = Housekeeping(base.clock, (), base.failure.fail, (*jobs, *guards), starved=base.is_starved)
        self._tasks.start()
        base.tasks.spawn(joining.watch_registration(member), essential=True)
        self._reporting.maybe_start(partial(joining.report_level, member))
        self._clients = ClientSide(base, member, self.health)
        ports = self._clients.ports
        self.view.access.attach(self._clients.services, base.config, lambda: bool(ports.closed))
        if self._on_listen is not None:
            self._on_listen(self._clients.dispatcher, self._clients.listener, base.store, member.replicas)
        await self._clients.ports.start()
        await joining.wait_for_votes(member)
        progress.stage, progress.reasons = "ready", ()
        base.watchdog.start(asyncio.get_running_loop())
        joining.know_peers(member, base.image())

    def _gateway_host(self) -> GatewayHost:
        def listener() -> KafkaListener | None:
            serves = self.progress.stage == "ready" and not self.view.access.is_closed()
            return self._clients.listener if self._clients is not None and serves else None

        questions: dict[str, Callable[..., Any]] = {
            "alive": lambda: sorted(self.health.alive()),
            "cluster": self.view.cluster,
            "node": lambda: {**self.view.node_info(), "addresses": client_addresses(self.base)},
            "tasks": self._movement.tasks,
            "mirrors": self._operations.mirrors.listed,
            "remote": self._operations.remote.status,
            "backups": self._operations.remote.backups,
            "saved_topics": self._operations.restores.topics,
            "restore_topic": self._operations.restores.start,
            "restores": self._movement.restores,
            "cancel_task": self._movement.cancel_task,
            "held": lambda topic: self.health.held().get(topic),
            "raft": self._operations.raft_state,
            "history": lambda: list(self._history.points),
        }
        return GatewayHost(
            self.base, self.progress, self.view.access, Tunnels(self.base.node_id, self.base.links, listener, self.health.alive), questions
        )

    def _levels(self) -> Levels:
        member, disk = self.progress.member, self.health.disk
        lag = sum(group.lag for group in member.consumer_lag.groups.values()) if member is not None else 0
        return Levels(lag, disk.total_bytes - disk.free_bytes)

    def _watch_groups(self, now_ms: int) -> None:
        if self.progress.stage == "ready" and self.progress.member is not None:
            self.progress.member.consumer_lag.run(now_ms)

    def _spread(self, now_ms: int) -> None:
        if self._spreading is not None:
            self._movement.loads.run(now_ms)
            self._spreading.run(now_ms)

    def _take_part(self, joining: Joining, member: Member) -> None:
        """Start voting and replicating, and follow the metadata."""
        base = self.base
        joining.check_standing(member, base.image())

        def on_image(old: MetadataImage, new: MetadataImage) -> None:
            if old.brokers is not new.brokers:
                joining.know_peers(member, new)
                joining.check_standing(member, new)
                self._witness.note_change()
                if self._tasks is not None:  # a node may have returned to an older release
                    self._reporting.maybe_start(partial(joining.report_level, member))
            member.on_image(old, new)
            if self._clients is not None:
                self._clients.on_image(old, new)
            self._warnings.on_image(old, new)
            self._port_warnings.check(base.config, base.settings, new)

        def on_conflict(group_id: GroupId, error: ConflictError) -> None:
            member.driver.elections.quarantine(member.driver.groups[group_id], DamageError(unsaved_reason(error.index)))
            if group_id == META_GROUP:  # its log is replaced only at a start
                self.restart.set()

        member.driver.context.on_conflict = on_conflict
        base.machine.add_listener(on_image)  # after recovery, which has opened the replicas that a restored image contains
        joining.know_peers(member, base.image())
        on_image(MetadataImage(), base.image())
        self.progress.member = member
        self._witness.watch(member.driver.context, member.identity.cluster_id)
        member.driver.start()
        inspector = Inspector(member.driver, base.machine, member.meta_members)
        base.links.attach(member.driver, inspector, member.starts.source, member.starts.receiver, member.driver.identity.cluster_id)

    async def serve_admin(self, serve: ServeAdmin) -> None:
        """Start the admin interface, and watch the other nodes for it."""
        self.health.neighbours.serve()
        self._watch.start()
        self._movement.serve()
        self._room.serve()
        self._admin = await serve(self.view, self._operations, self._movement, self.diagnostics, self.base.config.admin)
        if self.base.config.cpu_profile:
            await self._profile()

    async def _profile(self) -> None:
        try:
            await self.diagnostics.start_profile()
        except Refused as refused:
            log.warning("cpu_profile is true, but no CPU profile is made: %s; %s", refused, refused.hint)

    async def stop(self) -> None:
        """Transfer leaderships, finish the requests in flight, close. After a fatal error, client connections are closed first."""
        base, member, clients = self.base, self.progress.member, self._clients
        self.progress.stage = "stopping"
        self._watch.stop()
        if self._tasks is not None:
            self._tasks.stop()
        self.diagnostics.profiler.close()
        base.watchdog.stop()
        failed = base.failure.error.done()
        if failed and clients is not None:
            await clients.listener.stop(0)
        if member is not None:
            await member.stop()
            if not failed and clients is not None and clients.listener.connections:
                # Clients that learn the new leader from a response continue at once; after a lost connection they wait for a second.
                await asyncio.sleep(FAREWELL_S)
        if self._admin is not None:
            await self._admin.stop()
        if clients is not None:
            await clients.stop(0 if failed else STOP_GRACE_MS)
        if member is not None:
            member.driver.stop()
        await base.links.stop()
        await self._witness.stop(DISK_GRACE_FAILED_S if failed else DISK_GRACE_S)
        base.disk.stop(DISK_GRACE_FAILED_S if failed else DISK_GRACE_S)
        base.store.close()
        await self.health.local_tasks.stop()


async def run_node(
    config: NodeConfig,
    on_ready: Callable[[], None] | None = None,
    serve_admin: ServeAdmin | None = None,
    on_budget: Callable[[MemoryBudget], None] | None = None,
    on_listen: OnListen | None = None,
    on_created: Callable[[Node], None] | None = None,
) -> int:
    """Run one node until it is cancelled (0), must be started again (RESTART) or fails (raises the cause).

    Args:
        on_ready: called once, when all ports accept requests.
        serve_admin: starts the admin interface, and opens its ports before it first waits. Passed in, because its layer is above this one.
        on_budget: called at once, so that the process can count its other memory.
        on_listen: called before the Kafka port is opened; used by tests to make requests fail (`cli.testing`).
        on_created: called before the start; test nodes add the schema registry, without the rest of the admin interface.
    """
    node = Node(config, this_machine(asyncio.get_running_loop()), on_listen)
    if on_budget is not None:
        on_budget(node.base.memory)
    result, errors = 0, ErrorWatch(node.base.troubles)
    logging.getLogger().addHandler(errors)
    try:
        if on_created is not None:
            on_created(node)
        result = await _run(node, on_ready, serve_admin)
    except asyncio.CancelledError:
        pass
    finally:
        logging.getLogger().removeHandler(errors)
        stopping = asyncio.ensure_future(node.stop())
        try:
            await asyncio.shield(stopping)
        except asyncio.CancelledError:  # it stopped in order to restart, and must now stay down
            result = 0
            await stopping
    return result


async def _until_ended(node: Node, admin: asyncio.Task[None] | None) -> None:
    """Wait until the node fails or must restart. Raises if the admin interface, which may start much later than the node, cannot start."""
    restart = asyncio.ensure_future(node.restart.wait())
    ending: list[asyncio.Future[Any]] = [node.base.failure.error, restart]
    try:
        if admin is not None:
            await asyncio.wait([*ending, admin], return_when=asyncio.FIRST_COMPLETED)
            if admin.done():
                admin.result()
        await asyncio.wait(ending, return_when=asyncio.FIRST_COMPLETED)
    finally:
        restart.cancel()
        if admin is not None:
            admin.cancel()


async def _run(node: Node, on_ready: Callable[[], None] | None, serve_admin: ServeAdmin | None) -> int:
    """Start the node, and wait for the request to restart it. Raises the cause of a failure."""
    failure = node.base.failure.error
    starting = asyncio.ensure_future(node.start())
    restart = asyncio.ensure_future(node.restart.wait())
    starting.add_done_callback(lambda _: restart.cancel())
    ending: list[asyncio.Future[Any]] = [starting, failure, restart]
    admin: asyncio.Task[None] | None = None
    if serve_admin is not None:
        # Health checks must work while a node waits for its cluster, but the heavy imports must not slow down an ordinary start.
        await asyncio.wait(ending, timeout=ADMIN_BEFORE_READY_S, return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            admin = asyncio.ensure_future(node.serve_admin(serve_admin))
    await asyncio.wait(ending, return_when=asyncio.FIRST_COMPLETED)
    if failure.done():
        starting.cancel()
        raise failure.result()
    if not starting.done():
        starting.cancel()
        if admin is not None:
            await admin  # so that `stop` closes its ports
        return RESTART
    await starting
    if serve_admin is not None and admin is None:
        admin = asyncio.ensure_future(node.serve_admin(serve_admin))
        await asyncio.sleep(0)  # its first step opens the ports
    if admin is not None and admin.done():
        admin.result()
    if on_ready is not None:
        on_ready()
    await _until_ended(node, admin)
    if failure.done():
        raise failure.result()
    return RESTART
