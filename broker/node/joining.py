"""Joins a node to its cluster: finds or creates the cluster, creates the replica of `__meta`, registers the broker."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NoReturn

import msgspec

from broker.io.seal import Seal
from broker.metadata.addresses import AddressBook
from broker.metadata.advertised import own_address, own_listeners
from broker.metadata.image import MetadataImage
from broker.metadata.joining.bootstrap import Member as MetaMember
from broker.metadata.joining.identity import Identity, as_member, as_retired
from broker.metadata.joining.joiner import (
    METHOD_INFO,
    METHOD_JOIN,
    BootstrapResult,
    Joiner,
    JoinHandler,
    ask_registration_error,
    report_level,
    watch_registration,
)
from broker.metadata.levels import FEATURE_LEVEL
from broker.metadata.operations.controller import METHOD_SUBMIT
from broker.metadata.operations.operations import REFUSALS, EndForming, RegisterBroker, registration_error, removed_broker_text
from broker.metadata.planning.reconciler import meta_lacks_voters
from broker.metadata.planning.redundancy import SAFE_REPLICAS
from broker.metadata.replication.group import why_unusable
from broker.metadata.replication.membership import own_replica
from broker.node.health.voters import committed_voters, count_seeds, seeds_not_joined, why_forming
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.replicas.forced_recovery import read_image
from broker.replicas.group_views import alive_nodes
from broker.replicas.lost_entries import LostEntries
from broker.replicas.repair import KeepFiles
from chronik._base.errors import DamageError, DataDirectoryError, DiskFullError
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.membership import encode, simple
from raft.core.replica_id import generation_of, node_of, replica_of
from wal.api import GroupLog
from wal.entry import META_GROUP, META_TOPIC
from wal.snapshot import SnapshotStore

logger = logging.getLogger("chronik_cluster")

REGISTER_TIMEOUT_MS = 3_000
RETRY_S = 0.02
VOTES_WAIT_MS = 5_000
FORMING_REPORT_MS = 30_000
READ_AGAIN_S = 0.5
META_CHECK_S = 1.0
ASK_SEEDS_S, SEEDS_ANSWER_S = 1.0, 0.2
REPORT_AFTER_S, REPORT_INTERVAL_S = 1.0, 0.5


class Joining:
    """Use: `serve_peers` and `find`, then `create_meta`, then (with the member made) `register`, `wait_until_formed` and `wait_for_votes`."""

    def __init__(self, base: NodeBase, progress: Progress, lost: LostEntries) -> None:
        self._base = base
        self._lost = lost
        self._progress = progress
        self._started_ms = base.wall_time_ms()
        if problem := base.identities.repair():
            logger.warning("%s; it is written again", problem)
        self._identity = base.identities.load()
        self._is_new = self._identity is None or self._identity.state != "member"
        links = base.links
        self._joiner = Joiner(
            self._registration(), links.seeds, base.identities, links.call_address, links.why_unreachable, base.clock, base.random_id
        )
        self._addresses = AddressBook(base.node_id, {seed.node_id: seed.address for seed in links.seeds if seed.node_id >= 0})

    def serve_peers(self) -> None:
        """Serve requests of other nodes that join, also while this node has no cluster yet."""
        base = self._base
        handler = JoinHandler(
            base.machine, base.controller, lambda: self._identity, self._joiner.seeds, self._members, self._add_learner, self._found
        )

        async def info(_sender: int, _payload: bytes) -> bytes:
            return handler.info(base.node_id)

        async def join(_sender: int, payload: bytes) -> bytes:
            return await handler.join(payload)

        async def submit(_sender: int, payload: bytes) -> bytes:
            return await base.controller.handle_submit(payload, REGISTER_TIMEOUT_MS)

        base.links.serve(METHOD_INFO, info, open_to_joiners=True)
        base.links.serve(METHOD_JOIN, join, open_to_joiners=True)
        base.links.serve(METHOD_SUBMIT, submit)

    def _members(self) -> tuple[Sequence[MetaMember], Sequence[MetaMember]]:
        member = self._progress.member
        return member.meta_members.known() if member is not None else ((), ())

    async def _add_learner(self, replica: int, _address: str) -> bool:
        member = self._progress.member
        return member is not None and await member.meta_members.add_learner(replica)

    async def find(self) -> BootstrapResult:
        """Wait until the cluster is found or may be created. `progress.reasons` says what it waits for."""
        reporting = asyncio.ensure_future(self._report())
        try:
            found = await self._joiner.run(data_exists=bool(self._base.store.groups))
            if found.identity.state == "member" and META_GROUP in self._base.store.groups:
                found = await self._replace_damaged_meta(found)
        finally:
            reporting.cancel()
        self._progress.reasons = ()
        self._addresses.add_reported({node_of(member.replica_id): member.address for member in (*found.voters, *found.learners) if member.address})
        return found

    async def _replace_damaged_meta(self, found: BootstrapResult) -> BootstrapResult:
        """If the log of `__meta` is damaged, replace this node's replica by a new, empty one, which follows the leader as a learner.

        Without a leader the node starts with the damaged log: its partitions may be needed. If the damage concerns its own state, it does not vote on
        the metadata then. `watch_meta` tries again.
        """
        base, identity = self._base, found.identity
        log = base.store.groups[META_GROUP]
        problem = why_unusable(self._snapshots(), log)
        found_damage = problem or await self._check_files(log)
        if not found_damage:
            return found
        logger.error("the log of %s is damaged: %s", META_TOPIC, found_damage)
        await self._lost.save(log)
        damaged = self._meta_generation(identity, log)
        answer = await self._joiner.replace_meta(identity, damaged, self._members_without_seeds(log))
        if answer is None:
            log.quarantine(problem)  # otherwise only old entries are damaged, which this node does not need
            self._progress.old_meta_damage = "" if problem else found_damage
            logger.warning("%s has no leader that could replace the damaged log; that is done when a majority of the others runs", META_TOPIC)
            return found
        kept = f"{base.quarantine}/{META_TOPIC}-{damaged}"
        KeepFiles(f"{base.directory}/wal/{META_TOPIC}", 0, kept, move=False).run()
        generation = generation_of(answer.replica_of(base.node_id))
        identity = msgspec.structs.replace(identity, meta_generation=generation, replica_generations=answer.replica_generations)
        base.identities.save(identity)  # first, so that the old replica id is never used with an empty log
        voters, learners = ([member.replica_id for member in members] for members in (answer.voters, answer.learners))
        log.install_snapshot(0, 0, 0, encode(simple(voters, learners)))
        log.quarantine("")
        base.flush_now()
        logger.warning("the damaged log of %s is replaced by an empty one, which follows the leader", META_TOPIC)
        return BootstrapResult(identity, answer.voters, answer.learners)

    async def watch_meta(self, member: Member, has_sound_source: Callable[[], bool], restart: Callable[[], None]) -> None:
        """Restart the node when its log of `__meta` is damaged and a leader has granted a new replica. The log is replaced only at a start.

        A log with old damage still works. So it is given up only if `has_sound_source`: a leader with such damage would lose its own log, too.
        """
        group = member.meta_group
        while not group.log.quarantined:
            await self._pause(META_CHECK_S)
            if self._progress.old_meta_damage and has_sound_source() and member.scrubbing.may_quarantine(group):
                member.driver.elections.quarantine(group, DamageError(self._progress.old_meta_damage))
        damaged = self._meta_generation(member.identity, group.log)
        members = self._members_without_seeds(group.log)
        while await self._joiner.replace_meta(member.identity, damaged, members) is None:
            await self._pause(META_CHECK_S)
        logger.warning("the node restarts in order to replace its damaged log of %s", META_TOPIC)
        restart()

    def _meta_generation(self, identity: Identity, log: GroupLog) -> int:
        return max(generation_of(own_replica(log, self._base.node_id)), identity.generation, identity.meta_generation)

    def _snapshots(self) -> SnapshotStore:
        storage = self._base.config.storage
        return SnapshotStore(self._base.files, str(storage.snapshot_dir), storage.snapshot_compression)

    def _members_without_seeds(self, log: GroupLog) -> list[str]:
        """Return the addresses of the other brokers, if this node has no seed to ask and its damaged log still has them. Blocks."""
        own = self._base.node_id
        if any(seed.node_id != own for seed in self._joiner.seeds):
            return []
        try:
            brokers = read_image(log, self._snapshots()).brokers
        except (DamageError, OSError) as error:
            logger.warning("the addresses of the other nodes cannot be read (%s); name one in seed_nodes, and restart this node", error)
            return []
        return [broker.raft_address for broker in brokers.values() if broker.node_id != own]

    async def _check_files(self, log: GroupLog) -> str:
        """Read all segments of `__meta`. Returns what is damaged, "" if nothing is.

        Old damage would otherwise be found when another node has lost its log and needs these entries. Then the metadata would have no majority.
        """
        index = 0
        while (job := log.sealed.check_job(index, active=True)) is not None:
            index = job.next_index
            while not job.ended:
                done: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
                self._base.disk.submit_read(job, done.set_result)
                match await done:
                    case DamageError() | FileNotFoundError() as error:
                        return str(error)
                    case OSError() as error:  # counts as damage if it does not pass
                        logger.warning("checking %s failed, trying again: %s", job.path, error)
                        await self._pause(READ_AGAIN_S)
                    case BaseException() as error:
                        raise error
        return ""

    async def _report(self) -> None:
        await asyncio.sleep(REPORT_AFTER_S)
        while True:
            self._progress.reasons = self._joiner.reasons
            await asyncio.sleep(REPORT_INTERVAL_S)

    def create_meta(self, found: BootstrapResult) -> Identity:
        """Create the replica of `__meta` if the data directory is new, and store that this node is a member."""
        base, identity = self._base, found.identity
        if META_GROUP not in base.store.groups:
            if identity.state == "member":
                raise DataDirectoryError(
                    f"the data directory belongs to a member of the cluster, but the log of {META_TOPIC} is missing; restore its files from a "
                    f"backup, or remove it (chronik unregister {base.node_id}) and start it with an empty data directory"
                )
            creating = identity.state == "creating"
            voters = {replica_of(base.node_id, identity.generation)} if creating else {member.replica_id for member in found.voters}
            learners = set() if creating else {member.replica_id for member in found.learners} - voters
            base.files.mkdir(f"{base.directory}/wal/{META_TOPIC}")  # operators look for it long before it has a segment
            base.store.create_group(META_GROUP, META_TOPIC, encode(simple(voters, learners)))
            base.flush_now()
        if identity.state != "member":
            identity = as_member(identity)
            base.identities.save(identity)
        self._identity = identity
        base.continue_incarnations(identity.generation)
        return identity

    # -- registration ---------------------------------------------------------------------------------------------

    def know_peers(self, member: Member, image: MetadataImage) -> None:
        """Connect to the registered brokers. Until this node has caught up, also to others that are known, because its image may be old."""
        known = self._addresses.addresses(image.brokers, caught_up=self._progress.stage == "ready")
        self._base.links.set_peers(known)
        member.driver.set_peers(set(known))

    def _found(self, node_id: int, address: str) -> None:
        """A member of the cluster was found at `address`. Ignored for nodes that are connected already."""
        member = self._progress.member
        if member is not None and node_id not in alive_nodes(member.driver):
            self._addresses.add_found(node_id, address, self._base.image().brokers)
            self.know_peers(member, self._base.image())

    def check_standing(self, member: Member, image: MetadataImage) -> None:
        """Raise DataDirectoryError, which ends the node, if the broker was removed, or registered from a newer process or data directory."""
        refusal = registration_error(image, self._registration(member.identity))
        if refusal is not None:
            self._stop_for_good(refusal)

    async def watch_registration(self, member: Member) -> None:
        """Like `check_standing`, but asks other nodes, in case this node no longer receives metadata. Never returns."""
        registration, elections = self._registration(member.identity), member.driver.elections
        await watch_registration(self._base.clock, lambda: elections.leader_alive(member.meta_group), lambda: self._ask_for_refusal(registration))

    async def register(self, member: Member, evidence: Seal) -> None:
        """Register this broker, with retries. The first node of a cluster also creates its first metadata records.

        `evidence`: see `older_copy.Start`.
        """
        registration = self._registration(member.identity)
        if evidence is not Seal.INTACT:
            registration = msgspec.structs.replace(registration, after_outage=True, is_copy=evidence is Seal.COPIED)
        asking = asyncio.ensure_future(self._joiner.find_members(member.identity.cluster_id))
        answered = False
        try:
            while not await self._registered(member, registration):
                if asking.done():
                    for node_id, address in asking.result().items():
                        self._found(node_id, address)
                    asking = asyncio.ensure_future(self._ask_again(member, registration))
                    answered = True
                await self._pause(RETRY_S)
            if not answered:  # the seeds have not responded yet
                await asyncio.wait([asking], timeout=SEEDS_ANSWER_S)
            if asking.done():
                asking.result()  # raises if the seeds belong to another cluster; a former single node would otherwise serve alone
        finally:
            asking.cancel()

    async def wait_until_formed(self, member: Member) -> None:
        """In a new cluster, wait until `__meta` survives the loss of a node. Its leader decides that for all nodes.

        No order of starts can block this wait, because all seeds were running when the cluster was created.
        """
        base, group = self._base, member.meta_group
        report_ms = base.clock.now_ms() + VOTES_WAIT_MS
        while base.image().is_forming:
            why = why_forming(base.image(), self._joiner.seeds, committed_voters(group.core))
            is_changing = bool(group.core.membership.voters_outgoing) or group.changing_membership
            if not why and not is_changing and group.serving:
                with suppress(KafkaError):  # the next round tries again
                    await base.controller.submit(EndForming(), REGISTER_TIMEOUT_MS)
            self._progress.reasons = (why or "the leader of the metadata has not confirmed its voters yet",)
            if base.clock.now_ms() >= report_ms:
                report_ms += FORMING_REPORT_MS
                logger.warning("%s", *self._progress.reasons)
            await self._pause(RETRY_S)

    async def wait_for_votes(self, member: Member) -> None:
        """At its first start, wait until `__meta` has its voters, so that a cluster that has grown to three nodes survives the loss of one.

        The wait is limited, because the next node may be started only when this one is ready. Health then says what is missing.
        """
        clock, group = self._base.clock, member.meta_group
        end_ms = clock.now_ms() + VOTES_WAIT_MS
        while self._is_new and clock.now_ms() < end_ms:
            membership = group.core.membership
            is_changing = bool(membership.voters_outgoing) or group.changing_membership
            image = self._base.image()
            awaits_seeds = len(membership.voters) < SAFE_REPLICAS and seeds_not_joined(image, self._base.links.seeds)
            if not is_changing and not awaits_seeds and not meta_lacks_voters(image, len(membership.voters)):
                return
            self._progress.reasons = ("the metadata does not have all its voters yet",)
            await self._pause(RETRY_S)

    async def _registered(self, member: Member, registration: RegisterBroker) -> bool:
        """One attempt to register. After success, this node's image includes everything that was committed before."""
        base = self._base
        try:
            if not base.image().cluster_id and member.meta_group.serving:
                has_other_seeds = count_seeds(self._joiner.seeds) > 1
                await base.controller.create_cluster(member.identity.cluster_id, FEATURE_LEVEL, is_forming=has_other_seeds)
            if base.image().cluster_id:
                await base.controller.register_broker(registration, REGISTER_TIMEOUT_MS)
                return True
        except KafkaError as error:
            if error.code in REFUSALS:
                self._stop_for_good(error)
            self._progress.reasons = (f"this broker is not registered yet: {error}",)
        return False

    async def _ask_again(self, member: Member, registration: RegisterBroker) -> dict[int, str]:
        await self._pause(ASK_SEEDS_S)
        await self._ask_for_refusal(registration)
        return await self._joiner.find_members(member.identity.cluster_id)

    async def _ask_for_refusal(self, registration: RegisterBroker) -> None:
        """Ask other nodes whether this broker was removed. It must ask, because leaders do not contact removed brokers."""
        links = self._base.links
        addresses = [*links.peers.values(), *(seed.address for seed in links.seeds if seed.node_id != self._base.node_id)]
        refusal = await ask_registration_error(links.call_address, addresses, registration)
        if refusal is not None:
            self._stop_for_good(refusal)

    async def report_level(self, member: Member) -> None:
        await report_level(self._base.clock, self._base.machine, self._base.controller, self._registration(member.identity))

    def _stop_for_good(self, refusal: KafkaError) -> NoReturn:
        """Raise DataDirectoryError. An outdated data directory is marked as retired, so that later starts do not pass for newer ones."""
        if refusal.code == ErrorCode.STALE_BROKER_EPOCH and self._identity is not None:
            self._base.identities.save(as_retired(self._identity))
        if refusal.message == removed_broker_text(self._base.node_id):
            with suppress(OSError, DiskFullError):  # the refusal matters more
                self._base.identities.note_removal(refusal.message)
        raise DataDirectoryError(refusal.message) from refusal

    async def _pause(self, seconds: float) -> None:
        """Sleep; raises if the node fails meanwhile."""
        failure = self._base.failure.error
        await asyncio.wait([failure], timeout=seconds)
        if failure.done():
            raise failure.result()

    def _registration(self, identity: Identity | None = None) -> RegisterBroker:
        base, config = self._base, self._base.config
        rack = base.settings.get("broker.rack")
        host, port = own_address(config)
        return RegisterBroker(
            node_id=base.node_id,
            host=host,
            port=port,
            raft_address=base.links.own_address,
            directory_id=identity.directory_id if identity is not None else "",
            admin_port=config.admin_port,
            rack=str(rack) if rack else None,
            incarnation=base.incarnation,
            generation=identity.generation if identity is not None else -1,
            cluster_id=identity.cluster_id if identity is not None else "",
            feature_level=FEATURE_LEVEL,
            started_ms=self._started_ms,
            listeners=own_listeners(config),
            settings=base.settings.published,
        )
