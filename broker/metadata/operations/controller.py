"""Changes cluster metadata from any node: sends the operation to the leader of `__meta` and returns when this node's own image shows the change.

An attempt without a response is repeated with the same request id until the caller's timeout. The state machine recognises the retry, so a topic that
the first attempt created is not reported as existing. Without a response in time the result is unknown: REQUEST_TIMED_OUT, never a definite error.
This module is the package's link to asyncio: it waits for futures that the state machine or the clock completes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import msgspec

from broker.metadata.builder import topic_image
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import ACLS, CREDENTIALS, QUOTAS, RELEASE_0_9, is_finalized
from broker.metadata.operations.draft import ItemResult, OperationResult, check_level
from broker.metadata.operations.machine import MetadataMachine, PendingOperation
from broker.metadata.operations.operations import (
    PRODUCER_ID_BLOCK_SIZE,
    AllocateProducerIds,
    AlterCredentials,
    AlterReassignments,
    BumpGeneration,
    ConfigChange,
    ConfirmDeletion,
    ConfirmRemovals,
    CreateAcls,
    CreateCluster,
    CreatePartitions,
    CreateTopics,
    DeleteAcls,
    DeleteTopics,
    NewTopic,
    Operation,
    PartitionsSpec,
    Reassignment,
    RegisterBroker,
    SetConfigs,
    SettleReassignment,
    TopicKey,
    UnregisterBroker,
)
from broker.metadata.operations.quotas import AlterQuotas, QuotaChange
from broker.metadata.operations.topics import creation_steps
from broker.metadata.planning.default_replicas import default_factor
from broker.metadata.records import CredentialChanged
from chronik._base.correlation import current_id
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.acls import Acl, AclFilter
from raft.api import Clock

log = logging.getLogger("chronik_cluster")

METHOD_SUBMIT = "meta.submit"
ANONYMOUS = "User:ANONYMOUS"

ATTEMPT_MS_MAX = 3_000
"""Time limit of one attempt, so that a leader that hangs does not use up the caller's timeout. Retries are safe."""
BACKOFF_MS_MIN, BACKOFF_MS_MAX = 20, 500
TIMEOUT_MS_MIN, TIMEOUT_MS_MAX = 100, 300_000
"""Clients choose timeouts. Without a limit, changes of clients that have long gone would wait for a lost majority, and be made when it returns."""
INTERNAL_TIMEOUT_MS = 10_000
"""Timeout for the broker's own operations."""
REMOVAL_WAIT_MS_MAX = 15_000
"""How long a move back to a broker waits until that has deleted its former replica. Clients give up on a request after 30 s."""

Call = Callable[[int, str, bytes, int], Awaitable[bytes]]
"""(node id, method, payload, timeout_ms) -> response. Raises OSError (ConnectionError, TimeoutError) if there is none."""

_RETRIED = frozenset({ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.THROTTLING_QUOTA_EXCEEDED})


class TopicResult(NamedTuple):
    error: ErrorCode
    message: str | None = None
    topic: TopicImage | None = None


class SubmitRequest(msgspec.Struct, frozen=True):
    request_id: bytes
    principal: str
    operation: Operation


class SubmitResponse(msgspec.Struct, frozen=True):
    """`version`: images of at least this version show the result."""

    result: OperationResult
    version: int


_encode = msgspec.msgpack.encode
_request_decoder = msgspec.msgpack.Decoder(SubmitRequest)
_response_decoder = msgspec.msgpack.Decoder(SubmitResponse)
_NO_LEADER = SubmitResponse(OperationResult(int(ErrorCode.NOT_CONTROLLER), "no leader of __meta is known"), 0)
_NO_ANSWER = SubmitResponse(OperationResult(int(ErrorCode.REQUEST_TIMED_OUT), "the leader of __meta did not respond"), 0)


async def sleep(clock: Clock, delay_ms: int) -> None:
    """Sleep on `clock`, which may be simulated."""
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    clock.call_later(delay_ms, lambda: _complete(future))
    await future


def _complete(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class Controller:
    """`new_id` returns 16 random bytes. Methods raise KafkaError(REQUEST_TIMED_OUT) if the result is unknown; those that return a result per topic
    report it there.

    Invariant: producer ids from `_producer_id` to below `_producer_id_end` are reserved for this node.
    """

    __slots__ = (
        "_call",
        "_clock",
        "_machine",
        "_new_id",
        "_node_id",
        "_producer_fetch",
        "_producer_id",
        "_producer_id_end",
        "_waiters",
        "controller_id",
    )

    def __init__(self, node_id: int, machine: MetadataMachine, call: Call, clock: Clock, new_id: Callable[[], bytes]) -> None:
        self._node_id = node_id
        self._machine = machine
        self._call = call
        self._clock = clock
        self._new_id = new_id
        self._producer_id = 0
        self._producer_id_end = 0
        self._producer_fetch: asyncio.Future[KafkaError | None] | None = None
        self._waiters: dict[asyncio.Future[None], int] = {}
        self.controller_id = machine.leader_node  # broker id of the leader of __meta, -1 unknown
        machine.add_listener(self._on_image)
        machine.add_leader_listener(self._on_leader)

    def _on_leader(self) -> None:
        self.controller_id = self._machine.leader_node

    async def create_topics(
        self, topics: Sequence[NewTopic], timeout_ms: int, validate_only: bool, principal: str = ANONYMOUS
    ) -> Sequence[TopicResult]:
        specs = tuple(self._completed(topic) for topic in topics)
        results: list[TopicResult] = []
        for step in creation_steps(specs, self._machine.policy):
            result = await self._submit_items(CreateTopics(step, validate_only), timeout_ms, principal)
            if result.error == ErrorCode.REQUEST_TIMED_OUT:
                return results + self._topic_results(result, len(specs) - len(results))
            results += self._topic_results(result, len(step))
        return results

    def _completed(self, topic: NewTopic) -> NewTopic:
        """Give the topic its id. While the controller may run an older release, whose default is one replica, also name its replication factor."""
        image = self._machine.image
        if topic.has_default_factor and not is_finalized(image, RELEASE_0_9):
            factor = default_factor(image, self._machine.policy.default_replication_factor)
            topic = msgspec.structs.replace(topic, replication_factor=factor)
        return msgspec.structs.replace(topic, topic_id=self._new_id())

    async def delete_topics(self, topics: Sequence[str | bytes], timeout_ms: int, principal: str = ANONYMOUS) -> Sequence[TopicResult]:
        """`topics`: names or 16-byte ids. The topics in the results have only name and id."""
        keys = tuple(TopicKey(name=topic) if isinstance(topic, str) else TopicKey(topic_id=bytes(topic)) for topic in topics)
        result = await self._submit_items(DeleteTopics(keys), timeout_ms, principal)
        return self._topic_results(result, len(keys))

    async def create_partitions(
        self,
        topics: Sequence[tuple[str, int, Sequence[Sequence[int]] | None]],
        timeout_ms: int,
        validate_only: bool,
        principal: str = ANONYMOUS,
    ) -> Sequence[TopicResult]:
        specs = tuple(
            PartitionsSpec(name, count, None if assignments is None else tuple(tuple(replicas) for replicas in assignments))
            for name, count, assignments in topics
        )
        result = await self._submit_items(CreatePartitions(specs, validate_only), timeout_ms, principal)
        return self._topic_results(result, len(specs))

    async def allocate_producer_id(self) -> int:
        """Return a producer id that was never used. Unused ids of a block are lost on restart."""
        while self._producer_id == self._producer_id_end:
            if self._producer_fetch is None:
                await self._fetch_producer_ids()
            elif (error := await asyncio.shield(self._producer_fetch)) is not None:
                raise KafkaError(error.code, error.message)
        self._producer_id += 1
        return self._producer_id - 1

    async def _fetch_producer_ids(self) -> None:
        """Reserve a block of ids. Concurrent callers wait for `_producer_fetch`, whose result is the error, if any."""
        fetch: asyncio.Future[KafkaError | None] = asyncio.get_running_loop().create_future()
        self._producer_fetch = fetch
        failure: KafkaError | None = None
        try:
            first = (await self.submit(AllocateProducerIds(), INTERNAL_TIMEOUT_MS)).value
            self._producer_id, self._producer_id_end = first, first + PRODUCER_ID_BLOCK_SIZE
        except KafkaError as error:
            failure = error
            raise
        finally:
            self._producer_fetch = None
            fetch.set_result(failure)

    async def create_cluster(self, cluster_id: str, feature_level: int = 0, is_forming: bool = False) -> None:
        """Write the cluster id. Idempotent; called by the node that creates the cluster."""
        await self.submit(CreateCluster(cluster_id, feature_level, is_forming), INTERNAL_TIMEOUT_MS)

    async def register_broker(self, registration: RegisterBroker, timeout_ms: int = INTERNAL_TIMEOUT_MS) -> int:
        """Return the broker's generation. Raises KafkaError(INVALID_REQUEST) if the broker is permanently refused."""
        return (await self.submit(registration, timeout_ms)).value

    async def unregister_broker(self, node_id: int, timeout_ms: int = INTERNAL_TIMEOUT_MS, drained: bool = False) -> None:
        await self.submit(UnregisterBroker(node_id, drained), timeout_ms)

    async def confirm_deletion(self, topic_ids: Sequence[bytes]) -> None:
        """Report that this node has deleted all data of these topics."""
        await self.submit(ConfirmDeletion(self._node_id, tuple(topic_ids)), INTERNAL_TIMEOUT_MS)

    async def alter_configs(
        self, resource_type: int, name: str, changes: Sequence[tuple[str, str | None, int]], timeout_ms: int, validate_only: bool, replace: bool
    ) -> None:
        """`resource_type`: 2 topic, 4 broker (`name` "" = all brokers). `changes`: (key, value, `ConfigOp`). `replace` removes all other settings."""
        operation = SetConfigs(resource_type, name, tuple(ConfigChange(*change) for change in changes), validate_only, replace)
        await self.submit(operation, timeout_ms)

    async def alter_reassignments(
        self, items: Sequence[tuple[str, int, Sequence[int] | None]], timeout_ms: int, change_factor: bool = True
    ) -> Sequence[TopicResult]:
        """`items`: (topic, partition, target replicas or None to cancel). Returns one result each.

        A move has ended shortly before its former replicas are deleted. A move back waits for that, for at most half of the timeout.
        """
        began_ms = self._clock.now_ms()
        patience_ms = min(timeout_ms // 2, REMOVAL_WAIT_MS_MAX)
        targets = tuple(Reassignment(topic, number, None if replicas is None else tuple(replicas)) for topic, number, replicas in items)
        results = await self._reassign(targets, timeout_ms, change_factor)
        while early := [index for index, result in enumerate(results) if result.error == ErrorCode.REASSIGNMENT_IN_PROGRESS]:
            if self._clock.now_ms() + BACKOFF_MS_MAX > began_ms + patience_ms:
                break
            await sleep(self._clock, BACKOFF_MS_MAX)
            remaining_ms = began_ms + timeout_ms - self._clock.now_ms()
            repeated = await self._reassign(tuple(targets[index] for index in early), remaining_ms, change_factor)
            for index, result in zip(early, repeated, strict=True):
                results[index] = result
        return results

    async def _reassign(self, targets: tuple[Reassignment, ...], timeout_ms: int, change_factor: bool) -> list[TopicResult]:
        result = await self._submit_items(AlterReassignments(targets, change_factor), timeout_ms, ANONYMOUS)
        if result.error:
            return [TopicResult(ErrorCode(result.error), result.message)] * len(targets)
        return [TopicResult(ErrorCode(item.error), item.message) for item in result.items]

    async def alter_credentials(self, changes: Sequence[CredentialChanged], timeout_ms: int = INTERNAL_TIMEOUT_MS) -> Sequence[ItemResult]:
        """Set or remove credentials of users. Returns one result per user."""
        check_level(self._machine.image, CREDENTIALS)  # an older leader could not even read the operation
        return (await self.submit(AlterCredentials(tuple(changes)), timeout_ms)).items

    async def create_acls(self, acls: Sequence[Acl], timeout_ms: int = INTERNAL_TIMEOUT_MS) -> Sequence[ItemResult]:
        """Returns one result per ACL."""
        check_level(self._machine.image, ACLS)
        return (await self.submit(CreateAcls(tuple(acls)), timeout_ms)).items

    async def delete_acls(self, filters: Sequence[AclFilter], timeout_ms: int = INTERNAL_TIMEOUT_MS) -> Sequence[ItemResult]:
        """Returns one result per filter, with the ACLs that it matched."""
        check_level(self._machine.image, ACLS)
        return (await self.submit(DeleteAcls(tuple(filters)), timeout_ms)).items

    async def alter_quotas(self, changes: Sequence[QuotaChange], validate_only: bool, timeout_ms: int) -> Sequence[ItemResult]:
        """Returns one result per change."""
        check_level(self._machine.image, QUOTAS)
        return (await self.submit(AlterQuotas(tuple(changes), validate_only), timeout_ms)).items

    async def settle_reassignment(self, topic_id: bytes, partition: int, replicas: Sequence[int], timeout_ms: int = INTERNAL_TIMEOUT_MS) -> None:
        """Report, as leader of the partition's group, that its members are exactly the target replicas."""
        await self.submit(SettleReassignment(topic_id, partition, tuple(replicas)), timeout_ms)

    async def confirm_removals(self, groups: Sequence[bytes]) -> None:
        """Report that this node has deleted its former replicas of these groups."""
        await self.submit(ConfirmRemovals(self._node_id, tuple(groups)), INTERNAL_TIMEOUT_MS)

    async def bump_generation(self, group: bytes, lost_generation: int) -> int:
        """Return a new generation for this node's replica of `group`, after the replica lost its vote."""
        return (await self.submit(BumpGeneration(self._node_id, group, lost_generation), INTERNAL_TIMEOUT_MS)).value

    async def submit(self, operation: Operation, timeout_ms: int, principal: str = ANONYMOUS) -> OperationResult:
        """Run one operation and return when this node's image shows its result. Raises KafkaError if it was refused or its result is unknown."""
        timeout_ms = min(max(timeout_ms, TIMEOUT_MS_MIN), TIMEOUT_MS_MAX)
        deadline_ms = self._clock.now_ms() + timeout_ms
        request = SubmitRequest(self._new_id(), principal, operation)
        backoff_ms = BACKOFF_MS_MIN
        while True:
            response = await self._attempt(request, deadline_ms)
            if response.result.error not in _RETRIED:
                break
            remaining_ms = deadline_ms - self._clock.now_ms()
            if remaining_ms <= 0:
                text = f"the change was not confirmed within {timeout_ms} ms ({response.result.message}); it may or may not be applied"
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)
            await sleep(self._clock, min(backoff_ms, remaining_ms))
            backoff_ms = min(2 * backoff_ms, BACKOFF_MS_MAX)
        response.result.raise_error()
        await self._wait_for(response.version, deadline_ms)
        return response.result

    async def _attempt(self, request: SubmitRequest, deadline_ms: int) -> SubmitResponse:
        """Send the request once, to the current leader. Network errors become an error in the response."""
        timeout_ms = min(deadline_ms - self._clock.now_ms(), ATTEMPT_MS_MAX)
        if timeout_ms <= 0:
            return _NO_ANSWER
        if self._machine.serving:
            return await self._submit_here(request, timeout_ms)
        leader = self._machine.leader_node
        if leader in (-1, self._node_id):
            return _NO_LEADER
        try:
            answer = await self._call(leader, METHOD_SUBMIT, _encode(request), timeout_ms)
        except OSError as error:
            return SubmitResponse(OperationResult(int(ErrorCode.REQUEST_TIMED_OUT), f"broker {leader} did not respond: {type(error).__name__}"), 0)
        return _response_decoder.decode(answer)

    async def _submit_here(self, request: SubmitRequest, timeout_ms: int) -> SubmitResponse:
        deadline_ms, roll_call = self._clock.now_ms() + timeout_ms, self._machine.policy.roll_call
        if request.operation.PLACES and roll_call is not None:
            await roll_call(timeout_ms // 2)
        future: asyncio.Future[SubmitResponse] = asyncio.get_running_loop().create_future()

        def answer(response: SubmitResponse) -> None:
            if not future.done():
                future.set_result(response)

        pending = PendingOperation(
            request.operation, lambda result, version: answer(SubmitResponse(result, version)), request.request_id, request.principal
        )
        version_before = self._machine.image.version
        self._machine.submit(pending)
        self._clock.call_later(max(deadline_ms - self._clock.now_ms(), timeout_ms // 2), lambda: answer(_NO_ANSWER))
        try:
            response = await future
        finally:
            pending.cancelled = True  # a timed-out operation that is still queued must not run
        has_changed = response.version > version_before and not response.result.error
        if has_changed and current_id():
            log.info("%s is applied to the metadata, at index %d", type(request.operation).__name__, response.version)
        return response

    async def handle_submit(self, payload: bytes, timeout_ms: int) -> bytes:
        """Serve METHOD_SUBMIT. A payload of an unknown format, from a node of another version, returns INVALID_REQUEST."""
        try:
            request = _request_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            text = f"the controller cannot decode the request: {error}"
            return _encode(SubmitResponse(OperationResult(int(ErrorCode.INVALID_REQUEST), text), 0))
        return _encode(await self._submit_here(request, min(max(timeout_ms, 1), ATTEMPT_MS_MAX)))

    async def _wait_for(self, version: int, deadline_ms: int) -> None:
        if self._machine.image.version >= version:
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[future] = version
        self._clock.call_later(max(deadline_ms - self._clock.now_ms(), 1), lambda: _complete(future))
        try:
            await future
        finally:
            self._waiters.pop(future, None)
        if self._machine.image.version < version:
            text = "the change is committed, but has not reached this broker's metadata in time"
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)

    def _on_image(self, _old: MetadataImage, new: MetadataImage) -> None:
        for future, version in list(self._waiters.items()):
            if version <= new.version:
                _complete(future)

    async def _submit_items(self, operation: Operation, timeout_ms: int, principal: str) -> OperationResult:
        try:
            return await self.submit(operation, timeout_ms, principal)
        except KafkaError as error:
            return OperationResult.of(error)

    def _topic_results(self, result: OperationResult, count: int) -> list[TopicResult]:
        if result.error:
            return [TopicResult(ErrorCode(result.error), result.message)] * count
        return [self._topic_result(item) for item in result.items]

    def _topic_result(self, item: ItemResult) -> TopicResult:
        if item.error:
            topic = TopicImage(item.name, item.topic_id, ()) if item.name or item.topic_id else None
            return TopicResult(ErrorCode(item.error), item.message, topic)
        if item.topic is not None:
            return TopicResult(ErrorCode.NONE, None, topic_image(item.topic))
        return TopicResult(ErrorCode.NONE, None, self._machine.image.topics_by_id.get(item.topic_id) or TopicImage(item.name, item.topic_id, ()))
