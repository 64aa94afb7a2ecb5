"""Shows and verifies the tiers of all partitions, over the admin API. Their leaders do the work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from broker.backup.archive import Archive, history_checksum
from broker.backup.rounds import history_of
from broker.node.parts.backups import METHOD_FAULTS, METHOD_NOW, METHOD_VERIFY, Made, keeping_note
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.refused import Refused
from broker.remote.bucket import BucketError
from broker.remote.ownership import NotOwner
from broker.tiering.inspection import METHOD_INSPECT

ANSWER_MS = 3_000
AGAIN_S = 0.5


class RemoteRequests:
    """Implements `admin_api.view.RemoteStorage`."""

    def __init__(self, base: NodeBase, progress: Progress, check_current: Callable[[], None]) -> None:
        self._base, self._progress, self._check_current = base, progress, check_current

    async def _ask(self, broker: int, group: bytes = b"", offset: int = 0) -> Any:
        base, payload = self._base, msgspec.msgpack.encode((group, offset))
        if broker == base.node_id and self._progress.member is not None:
            return msgspec.msgpack.decode(await self._progress.member.inspect_remote(broker, payload))
        try:
            return msgspec.msgpack.decode(await base.links.call(broker, METHOD_INSPECT, payload, 60_000 if group else 3_000))
        except OSError:
            return None

    async def status(self) -> Mapping[str, Any]:
        """`unknown` lists the partitions whose leaders have not answered. Any of them may have records in the bucket.

        `backup` is None if the controller has not answered.
        """
        self._check_current()
        image = self._base.image()
        answers = [one for one in await asyncio.gather(*map(self._ask, image.brokers)) if one]
        led = {group for one in answers for group in one["led"]}
        off = None if self._base.remote.backup_interval_ms else {"interval_ms": 0, "age_ms": None, "size_bytes": 0, "problem": ""}
        return {
            "url": self._base.config.remote.url,
            "backup": next((one["backup"] for one in answers if one["backup"]), off),
            "partitions": sorted((row for one in answers for row in one["rows"]), key=lambda row: (row["topic"], row["partition"])),
            "unknown": [f"{topic.name}-{one.partition}" for topic in image.topics.values() for one in topic.partitions if one.group_id not in led],
        }

    async def verify(self, topic: str, partition: int, offset: int) -> Mapping[str, Any]:
        self._check_current()
        found = self._base.image().partition(topic, partition)
        if found is None:
            raise Refused("not_found", f"partition {topic}-{partition} does not exist", "see chronik remote status")
        answer: Mapping[str, Any] | None = await self._ask(self._base.leaders.leader_of(found.group_id)[0], found.group_id, offset)
        if answer is None:
            raise Refused("no_leader", f"the leader of {topic}-{partition} has not answered", "try again")
        return answer

    async def verify_backup(self, after: str) -> Mapping[str, Any]:
        self._check_current()
        base, member = self._base, self._progress.member
        if member is None or member.backups is None:
            raise Refused("not_found", "this node has no remote.backup_interval", "set it on all nodes, and restart them")
        controller, answer = member.meta_group.leader, None
        with suppress(OSError):
            own, payload = controller == base.node_id, after.encode()
            data = await (member.backups.verify(controller, payload) if own else base.links.call(controller, METHOD_VERIFY, payload, 60_000))
            answer = msgspec.msgpack.decode(data, type=dict[str, Any] | None)
        if answer is None:
            raise Refused("no_leader", "the controller has not answered", "try again")
        return answer

    def _member_with_bucket(self) -> Member:
        self._check_current()
        member = self._progress.member
        if not self._base.config.remote.url or member is None:
            raise Refused("no_bucket", "this node has no remote.url", "set it on all nodes, and restart them")
        return member

    async def _ask_controller(self, member: Member, method: str, payload: bytes, timeout_ms: int) -> bytes:
        """Raises OSError."""
        controller = member.meta_group.leader
        if controller != self._base.node_id or member.backups is None:
            return await self._base.links.call(controller, method, payload, timeout_ms)
        handler = member.backups.make_now if method == METHOD_NOW else member.backups.faults
        return await handler(controller, payload)

    async def backups(self) -> Mapping[str, Any]:
        """The list comes from the bucket. The controller adds the faults that it has found."""
        member = self._member_with_bucket()
        store = member.remote.backup_store
        try:
            backups = await store.read(lambda bucket: Archive(bucket).backups())
        except BucketError as error:
            raise Refused("no_bucket", str(error), "run chronik config check") from error
        faults = {one.number: "its manifest is damaged" for one in backups if not one.readable}
        with suppress(OSError):
            if member.backups is not None:
                faults |= msgspec.msgpack.decode(await self._ask_controller(member, METHOD_FAULTS, b"", ANSWER_MS), type=dict[int, str])
        config = self._base.remote
        image = self._base.image()
        history = history_checksum(history_of(image, store.url))
        rows = [
            {
                "number": one.number,
                "time_ms": one.time_ms,
                "size_bytes": one.size_bytes,
                "requested": one.requested,
                "before_takeover": one.readable and one.history != history,
                "problem": faults.get(one.number, ""),
            }
            for one in backups
        ]
        note = keeping_note(image) if config.backup_interval_ms else "Without remote.backup_interval, no backup is made or deleted."
        return {"url": config.url, "interval_ms": config.backup_interval_ms, "keep_ms": config.backup_keep_ms, "note": note, "backups": rows}

    async def back_up(self, timeout_ms: int) -> Mapping[str, Any]:
        """Return when a backup has everything up to this call. If the controller changes meanwhile, the next one is asked."""
        member = self._member_with_bucket()
        if member.backups is None:
            raise Refused("no_backup", "this node has no remote.backup_interval", "set it on all nodes, and restart them")
        clock = self._base.clock
        deadline_ms = clock.now_ms() + timeout_ms
        while (left_ms := deadline_ms - clock.now_ms()) > 0:
            made = None
            with suppress(OSError):
                answer = await self._ask_controller(member, METHOD_NOW, msgspec.msgpack.encode(left_ms), left_ms + ANSWER_MS)
                made = msgspec.msgpack.decode(answer, type=Made | None)
            if made is None:
                await asyncio.sleep(AGAIN_S)
            elif made.error:
                raise Refused("no_backup", f"no backup has everything up to now: {made.error}", "see chronik remote status, or wait longer")
            else:
                return {"number": made.number, "time_ms": made.time_ms, "size_bytes": made.size_bytes, "note": keeping_note(self._base.image())}
        raise Refused("no_leader", "the controller has not answered", "see chronik health; it needs 0.4.0 and remote.backup_interval")

    async def take_over(self) -> Mapping[str, Any]:
        member = self._member_with_bucket()
        try:
            await member.remote.prefix.ownership.take_over()
        except NotOwner as error:
            raise Refused("no_bucket", str(error), error.trouble.action) from error
        except BucketError as error:
            raise Refused("no_bucket", str(error), "mend that and try again; chronik config check tries the bucket") from error
        return {"url": self._base.config.remote.url}
