"""Joins or creates a cluster, as `bootstrap` decides, and retries until it succeeds. `JoinHandler` is the side of the cluster.

Can be cancelled at every await: the next start finds the directory's id again and repeats the request, which the controller recognises.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import msgspec

from broker.config import Seed
from broker.metadata.joining.bootstrap import (
    Answer,
    BootstrapDecision,
    ClusterInfo,
    CreateCluster,
    JoinVia,
    Member,
    Refuse,
    StartExisting,
    Unreachable,
    Wait,
    with_answered_ids,
    with_distinct_ids,
)
from broker.metadata.joining.identity import Identity, IdentityStore, new_identity
from broker.metadata.operations.controller import Controller, sleep
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import REFUSALS, RegisterBroker, registration_error
from chronik._base.errors import DataDirectoryError
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock
from raft.core.cluster_id import new_cluster_id, shown_id
from raft.core.replica_id import generation_of, node_of
from wal.entry import META_GROUP

logger = logging.getLogger("chronik_cluster")

METHOD_INFO = "cluster.info"
METHOD_JOIN = "cluster.join"
INFO_TIMEOUT_MS = 1_000
JOIN_TIMEOUT_MS = 10_000
REFUSAL_TIMEOUT_MS = 2_000
REPLACE_PATIENCE_MS = 30_000
"""How long a node with a damaged log of `__meta` waits for the leader before it starts without one. Its partitions may be needed."""
BACKOFF_MS_MIN, BACKOFF_MS_MAX = 100, 2_000
REGISTRATION_CHECK_MS = 500
LEVEL_CHECK_MS = 5_000
LOG_REPEAT_MS = 10_000
"""Interval for logging a reason again while it persists."""

CallAddress = Callable[[str, str, bytes, int], Awaitable[bytes]]
"""(address, method, payload, timeout_ms) -> response. Raises OSError if there is none, ConnectionAbortedError if the node belongs to another
cluster."""
Explain = Callable[[str], Awaitable[str]]
"""Return a text that says why no node answers at an address."""


class JoinAnswer(msgspec.Struct, frozen=True):
    """Response to a join request. `error` 0: the node is accepted. NOT_CONTROLLER, REQUEST_TIMED_OUT: retry, at `leader_address` if it is set.
    REFUSALS: the node is permanently refused."""

    error: int
    message: str = ""
    cluster_id: str = ""
    generation: int = -1
    leader_id: int = -1
    leader_address: str = ""
    voters: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()
    replica_generations: tuple[tuple[bytes, int], ...] = ()
    """(group, generation): replicas of the node that are newer than its data directory."""

    def replica_of(self, node: int) -> int:
        """The replica of `node` in `__meta`, 0 if it has none."""
        return max((member.replica_id for member in (*self.voters, *self.learners) if node_of(member.replica_id) == node), default=0)


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """How to start, by `identity.state`: "member" = open the existing data; a missing `__meta` is damage. "creating" = create `__meta` if it is
    missing, with this node as the only voter. "joined" = create it if it is missing, with `voters` and `learners`.

    After the last two, save `as_member(identity)` when `__meta` is on disk, before the group sends anything.
    """

    identity: Identity
    voters: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()


def short_reason(error: OSError) -> str:
    """Return "ConnectionRefused" for ConnectionRefusedError, "Timeout" for TimeoutError."""
    return type(error).__name__.removesuffix("Error")


_encode = msgspec.msgpack.encode
_info_decoder = msgspec.msgpack.Decoder(ClusterInfo)
_join_decoder = msgspec.msgpack.Decoder(JoinAnswer)
_register_decoder = msgspec.msgpack.Decoder(RegisterBroker)


class Joiner:
    """`run` returns how to start. It raises DataDirectoryError if the node must not start. `reasons` says, for /health, what it is waiting for.

    `seeds` is changed in place when their ids become known.
    """

    __slots__ = ("_call", "_clock", "_explain", "_logged_ms", "_new_id", "_registration", "_store", "reasons", "seeds")

    def __init__(
        self,
        registration: RegisterBroker,
        seeds: Sequence[Seed],
        store: IdentityStore,
        call: CallAddress,
        explain: Explain,
        clock: Clock,
        new_id: Callable[[], bytes],
    ) -> None:
        """`registration`: this node's id and addresses; the joiner fills in directory, cluster and generation. `new_id` returns 16 random bytes."""
        self._registration = registration
        self.seeds = list(with_distinct_ids(seeds))
        self._store = store
        self._call = call
        self._explain = explain
        self._clock = clock
        self._new_id = new_id
        self._logged_ms = 0
        self.reasons: tuple[str, ...] = ()

    async def run(self, data_exists: bool) -> BootstrapResult:
        """`data_exists`: see `BootstrapDecision`."""
        identity = self._store.load()
        if identity is None and not data_exists:
            identity = new_identity(self._registration.node_id, self._new_id().hex())
            self._store.save(identity)
        backoff_ms = BACKOFF_MS_MIN
        answers: dict[int, Answer] = {}
        while True:
            state = BootstrapDecision(self._registration.node_id, self.seeds, identity, data_exists)
            result = await self._carry_out(state, answers, identity)
            if result is not None:
                self.reasons = ()
                return result
            if answers:
                await sleep(self._clock, backoff_ms)
                backoff_ms = min(2 * backoff_ms, BACKOFF_MS_MAX)
            self.seeds[:], answers = with_answered_ids(state.node_id, self.seeds, await self._ask(state))

    async def _carry_out(self, state: BootstrapDecision, answers: dict[int, Answer], identity: Identity | None) -> BootstrapResult | None:
        decision = state.decide(answers)
        match decision:
            case Refuse(text):
                raise DataDirectoryError(text)
            case StartExisting(existing):
                return BootstrapResult(existing)
            case Wait(reasons):
                if answers:
                    self._report(reasons)
                return None
        if identity is None:
            raise DataDirectoryError("the data directory has no identity")
        if isinstance(decision, CreateCluster):
            return self._create(identity)
        return await self._join(decision, identity)

    async def _ask(self, state: BootstrapDecision) -> dict[int, Answer]:
        seeds = state.other_seeds()
        found = await asyncio.gather(*(self._info(seed) for seed in seeds))
        return {seed.node_id: answer for seed, answer in zip(seeds, found, strict=True)}

    async def _info(self, seed: Seed) -> Answer:
        try:
            return _info_decoder.decode(await self._call(seed.address, METHOD_INFO, b"", INFO_TIMEOUT_MS))
        except (ConnectionAbortedError, PermissionError) as error:
            return Unreachable(str(error))
        except OSError:
            return Unreachable(await self._explain(seed.address))
        except msgspec.MsgspecError as error:
            return Unreachable(f"its response cannot be decoded: {error}")

    async def find_members(self, cluster_id: str) -> dict[int, str]:
        """Return the nodes that answer themselves, as broker id -> "host:port": the seeds, and the voters of `__meta` that they report.

        Raises DataDirectoryError if all seeds that answer belong to another cluster: the data directory was moved here from elsewhere.
        """
        own = self._registration.node_id
        found: dict[int, str] = {}
        foreign: list[str] = []
        answered = 0

        async def ask(address: str) -> tuple[Member, ...]:
            nonlocal answered
            try:
                info = _info_decoder.decode(await self._call(address, METHOD_INFO, b"", INFO_TIMEOUT_MS))
            except ConnectionAbortedError as error:
                foreign.append(str(error))
            except (OSError, msgspec.MsgspecError) as error:
                logger.debug("%s did not report the voters of __meta: %s", address, error)
            else:
                answered += info.node_id != own
                if info.cluster_id == cluster_id and info.node_id != own:
                    found[info.node_id] = address
                    return info.voters
            return ()

        asked = {seed.address for seed in self.seeds if seed.node_id != own}
        named = await asyncio.gather(*map(ask, sorted(asked)))
        if foreign and not answered:
            text = f"this data directory belongs to cluster {shown_id(cluster_id)}, but {foreign[0]}; "
            raise DataDirectoryError(text + "correct seed_nodes or data_dir, or start with an empty data directory to join the other cluster")
        others = {member.address for voters in named for member in voters if member.address and node_of(member.replica_id) not in (own, *found)}
        await asyncio.gather(*map(ask, sorted(others - asked)))
        return found

    def _create(self, identity: Identity) -> BootstrapResult:
        if identity.state != "creating":
            identity = msgspec.structs.replace(identity, state="creating", cluster_id=new_cluster_id(self._new_id()).hex(), generation=0)
            self._store.save(identity)
        return BootstrapResult(identity)

    async def _join(self, decision: JoinVia, identity: Identity) -> BootstrapResult | None:
        request = msgspec.structs.replace(self._registration, directory_id=identity.directory_id, cluster_id=decision.cluster_id, generation=-1)
        answer = await self._request(decision.addresses, request)
        if answer is None:
            return None
        joined = msgspec.structs.replace(identity, state="joined", cluster_id=answer.cluster_id, generation=answer.generation)
        self._store.save(joined)
        return BootstrapResult(joined, voters=answer.voters, learners=answer.learners)

    async def replace_meta(self, identity: Identity, damaged: int, members: Sequence[str] = ()) -> JoinAnswer | None:
        """The log of this node's replica of `__meta`, with generation `damaged`, is unusable: ask the leader for a new replica. Its membership is
        committed, so a majority works without the old one. None if there is no leader within REPLACE_PATIENCE_MS.

        `members`: addresses to ask besides the seeds.
        """
        own = self._registration.node_id
        fields = {"directory_id": identity.directory_id, "cluster_id": identity.cluster_id, "generation": identity.generation}
        request = msgspec.structs.replace(self._registration, damaged_meta=damaged, **fields)
        state = BootstrapDecision(own, self.seeds, identity, True)
        deadline_ms = self._clock.now_ms() + REPLACE_PATIENCE_MS
        while (state.other_seeds() or members) and self._clock.now_ms() < deadline_ms:
            addresses = (*state.addresses(await self._ask(state)), *members)
            answer = await self._request(addresses, request) if addresses else None
            if answer is not None and generation_of(answer.replica_of(own)) > damaged:
                self.reasons = ()
                return answer
            await sleep(self._clock, BACKOFF_MS_MAX)
        return None

    async def _request(self, waiting: Sequence[str], request: RegisterBroker) -> JoinAnswer | None:
        """Send a request to join to these addresses and to the leader that they name. None, and new `reasons`, if it is not accepted now."""
        payload = _encode(request)
        reasons: list[str] = []
        addresses = list(waiting)
        asked: set[str] = set()
        while addresses:
            address = addresses.pop(0)
            if address in asked:
                continue
            asked.add(address)
            try:
                answer = _join_decoder.decode(await self._call(address, METHOD_JOIN, payload, JOIN_TIMEOUT_MS))
            except OSError as error:
                reasons.append(f"Failed to join cluster: {short_reason(error)} ({address})")
                continue
            except msgspec.MsgspecError as error:
                reasons.append(f"Failed to join cluster: the response of {address} cannot be decoded ({error})")
                continue
            if answer.error == ErrorCode.NONE:
                return answer
            if answer.error in REFUSALS:
                raise DataDirectoryError(answer.message)
            reasons.append(f"Failed to join cluster: {answer.message} ({address})")
            if answer.leader_address:
                addresses.insert(0, answer.leader_address)
        self._report(tuple(reasons))
        return None

    def _report(self, reasons: tuple[str, ...]) -> None:
        """Log new reasons at once, and persisting ones at intervals."""
        now_ms = self._clock.now_ms()
        again = now_ms - self._logged_ms >= LOG_REPEAT_MS
        for reason in reasons:
            if again or reason not in self.reasons:
                logger.warning("%s", reason)
                self._logged_ms = now_ms
        self.reasons = reasons


async def ask_registration_error(call: CallAddress, addresses: Sequence[str], registration: RegisterBroker) -> KafkaError | None:
    """Register the broker with any node that answers. Returns the error if the cluster permanently refuses it, else None."""
    payload = _encode(registration)
    waiting = list(dict.fromkeys(addresses))
    asked: set[str] = set()
    while waiting:
        address = waiting.pop(0)
        if address in asked:
            continue
        asked.add(address)
        try:
            answer = _join_decoder.decode(await call(address, METHOD_JOIN, payload, REFUSAL_TIMEOUT_MS))
        except (OSError, msgspec.MsgspecError) as error:
            logger.debug("%s did not answer the registration of this broker: %s", address, error)
            continue
        if answer.error in REFUSALS:
            return KafkaError(ErrorCode(answer.error), answer.message)
        if answer.error == ErrorCode.NONE:
            return None
        if answer.leader_address:
            waiting.insert(0, answer.leader_address)
    return None


async def watch_registration(clock: Clock, has_leader: Callable[[], bool], check_registration: Callable[[], Awaitable[None]]) -> None:
    """Call `check_registration` whenever `__meta` had no leader for this node for a while. Never returns.

    A broker may be removed, or replaced by a later process with the same directory, while it is frozen or partitioned. No leader contacts it
    afterwards, so it must ask. Otherwise it would continue to serve partitions of which it is the only replica. `check_registration` raises if the
    process must stop.
    """
    while True:
        await sleep(clock, REGISTRATION_CHECK_MS)
        if not has_leader():
            await check_registration()


async def report_level(clock: Clock, machine: MetadataMachine, controller: Controller, registration: RegisterBroker) -> None:
    """Register again with each new leader of `__meta`, until the cluster uses the feature level of this version.

    A leader with an older version ignores the level. A newer one lacks it if its image comes from a snapshot of an older version.
    Such a snapshot lacks the listeners and settings, too. So a broker also registers again whenever another one was upgraded.
    """

    def older() -> set[int]:
        if registration.settings is None:
            return set()
        return {one.node_id for one in machine.image.brokers.values() if one.settings is None or one.feature_level < registration.feature_level}

    lacks_own = registration.node_id in older()  # an older leader has ignored them, and may have been replaced since
    reported = -1 if lacks_own else machine.term, older()
    while machine.image.feature_level < registration.feature_level or reported[1]:
        await sleep(clock, LEVEL_CHECK_MS)
        state, known = (machine.term, older()), machine.image.brokers.get(registration.node_id)
        if known is None:
            return  # it was removed
        if state != reported or known.feature_level < registration.feature_level:
            try:
                await controller.register_broker(registration)
                reported = state
            except KafkaError:
                pass  # no leader, or refused as an older process: `watch_registration` finds out
            except Exception:
                logger.exception("unexpected error while the feature level was reported; retrying")


class JoinHandler:
    """Serves METHOD_INFO on every node, and METHOD_JOIN on the leader of `__meta`.

    `members` returns voters and learners of `__meta`. `add_learner(replica_id, address)` adds a member and returns whether the change is committed
    (True also for an existing member). `found(node_id, address)` is called with the address of a member that tries to register while there is no
    leader: after a change of all addresses, the nodes find each other this way.
    """

    __slots__ = ("_add_learner", "_controller", "_found", "_identity", "_machine", "_members", "_seeds")

    def __init__(
        self,
        machine: MetadataMachine,
        controller: Controller,
        identity: Callable[[], Identity | None],
        seeds: Sequence[Seed],
        members: Callable[[], tuple[Sequence[Member], Sequence[Member]]],
        add_learner: Callable[[int, str], Awaitable[bool]],
        found: Callable[[int, str], None],
    ) -> None:
        self._machine = machine
        self._controller = controller
        self._identity = identity
        self._seeds = seeds
        self._members = members
        self._add_learner = add_learner
        self._found = found

    def info(self, node_id: int) -> bytes:
        leader_id, leader_address = self._leader()
        seeds = tuple(seed.node_id for seed in self._seeds)
        return _encode(ClusterInfo(self._cluster_id(), node_id, leader_id, leader_address, tuple(self._members()[0]), seeds))

    def _may_be_forgotten(self, refusal: KafkaError, registration: RegisterBroker) -> bool:
        """Whether the caller is an older copy whose later start the cluster may have lost. Only the leader decides then: if it has accepted the
        caller, the majority needs it (docs/adr/0123)."""
        if refusal.code != ErrorCode.STALE_BROKER_EPOCH:
            return False
        return 0 < self._machine.image.brokers[registration.node_id].started_ms < registration.started_ms

    def _cluster_id(self) -> str:
        """Empty while the cluster is being created: no node may join before it is on disk."""
        identity = self._identity()
        return identity.cluster_id if identity is not None and identity.state in ("joined", "member") else ""

    def _leader(self) -> tuple[int, str]:
        broker = self._machine.image.brokers.get(self._machine.leader_node)
        return (broker.node_id, broker.raft_address) if broker is not None else (-1, "")

    async def join(self, payload: bytes) -> bytes:
        try:
            registration = _register_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            return _encode(JoinAnswer(int(ErrorCode.INVALID_REQUEST), f"the cluster cannot decode the request to join: {error}"))
        return _encode(await self._join(registration))

    async def _join(self, registration: RegisterBroker) -> JoinAnswer:
        leader_id, leader_address = self._leader()
        if not self._machine.serving or not self._cluster_id():
            if registration.generation >= 0 and registration.cluster_id == self._cluster_id():
                # A returning member. It can be refused without a leader: committed removals are final.
                refusal = registration_error(self._machine.image, registration)
                if refusal is not None and not self._may_be_forgotten(refusal, registration):
                    return JoinAnswer(int(refusal.code), refusal.message)
                self._found(registration.node_id, registration.raft_address)
            elsewhere = leader_address if not self._machine.serving else ""
            return JoinAnswer(int(ErrorCode.NOT_CONTROLLER), "this node does not lead __meta", "", -1, leader_id, elsewhere)
        try:
            generation = await self._controller.register_broker(registration, JOIN_TIMEOUT_MS // 2)
        except KafkaError as error:
            return JoinAnswer(int(error.code), error.message)
        replica = self._machine.image.replica_id(registration.node_id, META_GROUP)
        if replica is None or not await self._add_learner(replica, registration.raft_address):
            return JoinAnswer(int(ErrorCode.NOT_CONTROLLER), "the change of membership is not committed yet")
        voters, learners = self._members()
        image, node = self._machine.image, registration.node_id
        newer = [group for group, node_id in image.replica_generations if node_id == node]
        replicas = tuple((bytes(group), generation_of(image.stored_replica(node, group) or 0)) for group in newer)
        return JoinAnswer(0, "", self._cluster_id(), generation, leader_id, leader_address, tuple(voters), tuple(learners), replicas)
