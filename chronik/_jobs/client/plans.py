"""Acts on jobs that were counted before. A plan names offsets, so it leaves out the jobs that arrive while somebody reads the count."""

from __future__ import annotations

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Annotated

import msgspec

from chronik._jobs.client import letters
from chronik._jobs.client.requests import Targets, send_action
from chronik._jobs.client.resending import Resent
from chronik._jobs.queries import JobAction
from chronik._jobs.reports import Action, JobOutcome, State
from chronik._kafka.client.connection.client import Client
from chronik._values.count import counted

ACTS_ON: dict[Action, tuple[State, ...]] = {
    "run-now": ("retrying", "delayed"),
    "cancel": ("running", "retrying", "delayed", "waiting"),
    "resend": ("dead",),
    "discard": ("dead",),
}
UNPACKED_BYTES_MAX = 8 << 20
_DONE = {"run-now": "made {} due", "cancel": "cancelled {}", "resend": "resent {}", "discard": "discarded {}"}
_Partition = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
_Step = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
_Packed = tuple[str, str, list[tuple[str, bytes, _Partition, list[_Step]]]]


@dataclass(frozen=True)
class Plan:
    """A plan is an action with its jobs."""

    group: str
    action: Action
    targets: list[Targets]

    @property
    def size(self) -> int:
        return sum(one.size for one in self.targets)

    def packed(self) -> str:
        """Return it as a text, which an HTTP client can bring to any node. It grants no right."""
        parts = [(one.topic, one.topic_id, one.partition, _steps(one.offsets)) for one in self.targets]
        return urlsafe_b64encode(zlib.compress(msgspec.msgpack.encode((self.group, self.action, parts)))).decode()

    @staticmethod
    def unpack(text: str, group: str, action: Action) -> Plan:
        """Read the text of `packed`. Raises ValueError."""
        stream = zlib.decompressobj()
        try:
            data = stream.decompress(urlsafe_b64decode(text), UNPACKED_BYTES_MAX)
            if not stream.eof:
                raise ValueError("its checksum was not reached")
            planned_group, planned_action, parts = msgspec.msgpack.decode(data, type=_Packed)
            targets = [Targets(topic, topic_id, partition, _spans(steps)) for topic, topic_id, partition, steps in parts]
        except ValueError, zlib.error, msgspec.DecodeError:
            raise ValueError("the plan is damaged or too large; make it again, and send it unchanged") from None
        if (planned_group, planned_action) != (group, action):
            raise ValueError("the plan was made for another group or action; make a new one")
        return Plan(group, action, targets)

    def apply(self, client: Client, force: bool = False) -> JobOutcome:
        """Send the action. Raises ClientError; some of the jobs may be changed then, and the plan can be applied again."""
        running = 0
        resent = Resent()
        if self.action == "resend":
            resent = letters.resend(client, self.group, self.targets, force=force)
            changed = resent.count
        elif self.action == "discard":
            changed = letters.discard(client, self.group, self.targets)
        else:
            result = send_action(client, self.group, JobAction(self.action), self.targets)
            changed = result.jobs
            running = result.running
        message = _DONE[self.action].format(counted(changed, "job"))
        left_open = len(resent.missing) + len(resent.unsure)
        unchanged = self.size - changed - left_open - resent.replaced
        remarks = [*resent.remarks(), *self._remarks(unchanged, running, len(resent.missing))]
        return JobOutcome(self.group, self.action, self.size, changed, running, left_open, message, remarks, resent.replaced)

    def _remarks(self, unchanged: int, running: int, missing: int) -> Iterator[str]:
        if running:
            yield f"a worker already had {running} of them: a call that has begun, or begins within half a second, may still take effect"
        if missing:
            causes = "the record is deleted, damaged or moved, or the group no longer reads its topic, or you may not see that topic"
            yield f"{counted(missing, 'job')} stayed dead: {causes}"
        if unchanged > 0:
            since = {"run-now": "become due", "cancel": "finished or died"}.get(self.action, "been resent or discarded")
            yield f"{counted(unchanged, 'job')} had already {since}"


def _steps(spans: list[range]) -> list[int]:
    """The distances between their ends are small, and compress well."""
    ends = (end for span in spans for end in (span.start, span.stop))
    return [later - earlier for earlier, later in pairwise((0, *ends))]


def _spans(steps: list[int]) -> list[range]:
    ends = list(accumulate(steps))
    return [range(first, stop) for first, stop in zip(ends[::2], ends[1::2], strict=True)]
