"""Answers the questions of gateway processes, that of this node and those of the others. The gateway decides what its users may see."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from broker.io.steps import LOOK, Steps, await_steps
from broker.metadata.continuity import is_complete
from broker.metadata.levels import is_finalized
from broker.metadata.operations.controller import sleep
from broker.node.administration.tunnels import Tunnels
from broker.node.parts.base import NodeBase
from broker.node.parts.consumer_lag import GroupLag
from broker.node.parts.http_access import HttpAccess
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.refused import Refused
from broker.security.acls import OPERATIONS
from broker.security.caller import Caller
from broker.shares.reports.activity import activity_of
from chronik._kafka.security.acls import Resource
from wal.troubles import Trouble

METHOD_ASK = "gateway.ask"
CALL_TIMEOUT_MS = 5_000


class _Result(msgspec.Struct):
    answer: msgspec.Raw
    refused: tuple[str, str, str] | None = None


def _lag_answer(whole: GroupLag, shown: GroupLag) -> dict[str, Any]:
    """Return the fields of `shown`. A share group also gets the `activity` of all its partitions."""
    fields = msgspec.structs.asdict(shown)
    if whole.history:
        fields["activity"] = activity_of(((one.topic, one.jobs) for one in whole.partitions if one.jobs), whole.history)
    return fields


class GatewayHost:
    """Implements `admin_api.view.GatewayHost`. `questions`: further ones, by name. Each returns JSON types, or a coroutine or `Steps`."""

    def __init__(self, base: NodeBase, progress: Progress, access: HttpAccess, tunnels: Tunnels, questions: Mapping[str, Callable[..., Any]]) -> None:
        self.node_id = base.node_id
        self.schemas = base.schemas
        self._base = base
        self._progress = progress
        self._access = access
        self._tunnels = tunnels
        self._questions: Mapping[str, Callable[..., Any]] = {
            "topics": self._topics,
            "logs": self._logs,
            "lags": self._lags,
            "ages": lambda records: self._member().consumer_lag.ages_ms(records),
            "allowed": self._allowed,
            "operations": self._operations,
            "is_finalized": lambda level: is_finalized(base.image(), level),
            "is_complete": lambda name, topic_id: is_complete(base.image(), base.machine.term, name, bytes.fromhex(topic_id)),
            "report": lambda kind, reason, subject: base.troubles.report(Trouble(**kind), reason, subject),
            **questions,
        }
        base.links.serve(METHOD_ASK, self._serve)

    async def connect(self, end: socket.socket, node: int, caller: Caller) -> None:
        await self._tunnels.connect(end, node, caller)

    async def ask(self, node: int, question: str, arguments: Mapping[str, Any]) -> Any:
        if node == self.node_id:
            found = self._questions[question](**arguments)
            if isinstance(found, Awaitable):
                return await found
            return await await_steps(found, partial(sleep, self._base.clock, 0)) if isinstance(found, Generator) else found
        try:
            payload = await self._base.links.call(node, METHOD_ASK, msgspec.json.encode((question, arguments)), CALL_TIMEOUT_MS)
        except OSError as error:
            raise Refused("unavailable", f"node {node} gave no answer: {error}", "start or upgrade it") from error
        result = msgspec.json.decode(payload, type=_Result)
        if result.refused is not None:
            raise Refused(*result.refused)
        return result.answer

    async def _serve(self, _sender: int, payload: bytes) -> bytes:
        try:
            return msgspec.json.encode({"answer": await self.ask(self.node_id, *msgspec.json.decode(payload))})
        except Refused as refused:
            return msgspec.json.encode({"answer": None, "refused": (refused.code, str(refused), refused.hint)})

    def _member(self) -> Member:
        if self._progress.member is None:
            raise Refused("no_leader", "the node has not joined its cluster yet", "see /health for what it waits for")
        return self._progress.member

    def _allowed(self, user: str, host: str, operation: int, resource: int, names: list[str]) -> Steps[list[str]]:
        found = []
        for name in names:
            if self._access.may(user, host, operation, resource, name):
                found.append(name)
            yield LOOK
        return found

    def _operations(self, user: str, host: str, resource: int, name: str) -> list[int]:
        return [operation for operation in OPERATIONS[Resource(resource)] if self._access.may(user, host, operation, resource, name)]

    def _topics(self) -> Steps[list[dict[str, Any]]]:
        """A summary of each topic. Much cheaper than a Metadata response with all partitions."""
        leaders, rows = self._base.leaders, []
        for name, topic in self._base.image().topics.items():
            if topic.restoring:
                continue  # as in a Metadata response
            leaderless = under_replicated = 0
            for partition in topic.partitions:
                leaderless += leaders.leader_of(partition.group_id)[0] < 0
                under_replicated += len(leaders.isr_of(partition.group_id)) < len(partition.replicas)
                yield 2
            shape = {"partitions": len(topic.partitions), "replicas": len(topic.partitions[0].replicas)}
            rows.append({"topic": name, **shape, "leaderless": leaderless, "under_replicated": under_replicated})
        return rows

    def _logs(self, topic: str | None = None) -> Steps[dict[str, list[tuple[int, int, int, int]]]]:
        """(number, first offset, end offset, bytes) of the partitions that this node leads, for one topic or all."""
        base, replicas = self._base, self._member().replicas.by_id
        topics = base.image().topics
        found: dict[str, list[tuple[int, int, int, int]]] = {}
        for name in topics if topic is None else topics.keys() & {topic}:
            for one in topics[name].partitions:
                if base.leaders.leader_of(one.group_id)[0] == self.node_id and (replica := replicas.get(one.group_id)) is not None:
                    row = one.partition, replica.log_start_offset, replica.high_watermark, base.store.groups[one.group_id].size_bytes
                    found.setdefault(name, []).append(row)
                yield 2
        return found

    def _lags(self, group: str | None = None, topic: str | None = None) -> Steps[Sequence[dict[str, Any]]]:
        """Groups that this node coordinates: one with all its partitions, those that read a topic with its partitions, or all with none."""
        groups = self._member().consumer_lag.groups
        if group is not None:
            return [_lag_answer(groups[group], groups[group])] if group in groups else []
        found = []
        for one in groups.values():
            partitions = tuple(part for part in one.partitions if part.topic == topic) if topic else ()
            if partitions or not topic:
                found.append(_lag_answer(one, msgspec.structs.replace(one, partitions=partitions, history=())))
            yield LOOK * (1 + len(one.partitions))
        return found
