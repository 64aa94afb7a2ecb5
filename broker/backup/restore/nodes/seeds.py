"""Connects a restoring node with the other seeds, on its Raft port. They are admitted as nodes that join are."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import msgspec

from broker.backup.restore.nodes.machine import Machine
from broker.backup.restore.nodes.messages import METHOD_STEP, Order, Status
from broker.backup.restore.nodes.report import say
from broker.io.links import Links
from broker.metadata.joining.bootstrap import Answer, ClusterInfo, Unreachable
from broker.metadata.joining.joiner import INFO_TIMEOUT_MS, METHOD_INFO

STEP_TIMEOUT_MS = 30_000


class Seeds:
    """`told`: set when the creator has been sent this node's end or failure."""

    def __init__(self, machine: Machine) -> None:
        config = machine.config
        self.others = {seed.node_id: seed for seed in config.seeds if seed.node_id != config.node_id and config.cluster_enabled}
        self.told = asyncio.Event()
        self._machine = machine
        self._links = Links(config, Random(), lambda error: say(f"The seeds cannot be reached: {error}"))

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """A node without other seeds opens no port."""
        if self.others:
            self._links.serve(METHOD_INFO, self._serve_info, open_to_joiners=True)
            self._links.serve(METHOD_STEP, self._serve_step, open_to_joiners=True)
            await self._links.start(1)
        try:
            yield
        finally:
            await self._links.stop()

    async def infos(self) -> dict[int, Answer]:
        """What each of the other seeds is."""
        return dict(zip(self.others, await asyncio.gather(*map(self.info, self.others)), strict=True))

    async def info(self, node: int) -> Answer:
        seed = self.others[node]
        try:
            return msgspec.msgpack.decode(await self._links.call_address(seed.address, METHOD_INFO, b"", INFO_TIMEOUT_MS), type=ClusterInfo)
        except (PermissionError, msgspec.MsgspecError) as error:
            return Unreachable(str(error))
        except OSError:
            return Unreachable(await self._links.why_unreachable(seed.address))

    async def step(self, node: int, order: Order) -> Status | None:
        """None if the node does not answer, or does not restore."""
        if node == self._machine.config.node_id:
            return self._machine.step(order)
        try:
            answer = await self._links.call_address(self.others[node].address, METHOD_STEP, msgspec.msgpack.encode(order), STEP_TIMEOUT_MS)
            return msgspec.msgpack.decode(answer, type=Status)
        except OSError, msgspec.MsgspecError:
            return None

    async def _serve_info(self, _sender: int, _payload: bytes) -> bytes:
        return msgspec.msgpack.encode(self._machine.info())

    async def _serve_step(self, sender: int, payload: bytes) -> bytes:
        """A node with other seeds than ours may take itself for the creator. It only gets the status."""
        is_creator = sender == min(self._machine.config.node_id, *self.others)
        status = self._machine.step(msgspec.msgpack.decode(payload, type=Order) if is_creator else Order())
        if status.has_ended or status.failure:
            self.told.set()
        return msgspec.msgpack.encode(status)
