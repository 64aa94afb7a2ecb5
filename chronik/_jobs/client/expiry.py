"""Refuses to write records that the next retention check would delete. `chronik._jobs.expiry` has the rule; this asks the cluster for its facts."""

from __future__ import annotations

from datetime import UTC, datetime

from chronik._clock import wall_time
from chronik._jobs.client.setting_losses import has_hold
from chronik._jobs.expiry import CHECK_INTERVAL_MS, AgeLimit, ExpiredRun, Exposure, age_limit
from chronik._kafka.client.administration import topics
from chronik._kafka.client.administration.offsets import list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ClientError, ignoring


class ExpiryGuard:
    """The guard of one command's writes to a topic. It sends no request until it sees an old timestamp. Methods raise ClientError."""

    def __init__(self, client: Client, topic: str, partitions: int, restamping: str) -> None:
        """`restamping`: how the user of this writer gives records the present time."""
        self._client = client
        self._topic = topic
        self._partitions = partitions
        self._restamping = restamping
        self._has_asked = False
        self._limit: AgeLimit | None = None
        self._exposure: Exposure | None = None

    def follows(self, oldest_ms: int) -> bool:
        """Return whether the next records, of which the oldest has this timestamp, must be passed to `add` before they are written."""
        now_ms = round(1000 * wall_time())
        if not self._has_asked and oldest_ms < now_ms - CHECK_INTERVAL_MS:
            self._has_asked = True
            with ignoring(*DENIED):  # without the settings there is no proof, and the user may write
                self._limit = age_limit(topics.setting_values(self._client, "topic", self._topic), now_ms)
        if self._exposure is None and self._limit is not None and self._limit.expires(oldest_ms):
            self._begin(self._limit)
        return self._exposure is not None

    def _begin(self, limit: AgeLimit) -> None:
        with ignoring(*DENIED):
            if has_hold(self._client, self._topic):
                self._limit = None
                return
        wanted = {(self._topic, number): limit.oldest_kept_ms for number in range(self._partitions)}
        found = list_offsets(self._client, wanted)
        self._exposure = Exposure(limit, (number for (_, number), offset in found.items() if offset >= 0))

    def add(self, partition: int, timestamp_ms: int, size_bytes: int) -> None:
        """Add a record, or a batch with its newest timestamp. Raises as soon as no later record can help."""
        if self._exposure is not None:
            self._exposure.add(partition, timestamp_ms, size_bytes)
            if self._exposure.doomed is not None:
                self.check()

    @property
    def is_waiting(self) -> bool:
        """Whether some of the added records stay only if newer ones follow."""
        return self._exposure is not None and self._exposure.exposed is not None

    def check(self) -> None:
        """Raise unless all added records stay."""
        if self._exposure is not None and self._exposure.exposed is not None:
            raise ClientError(self._refusal(self._exposure.exposed, self._exposure.limit))

    def _refusal(self, run: ExpiredRun, limit: AgeLimit) -> str:
        moment = datetime.fromtimestamp(run.first_ms / 1000, UTC)
        return (
            f"retention would delete records of {self._topic}-{run.partition} within minutes, because their timestamps "
            f"({moment:%Y-%m-%d %H:%M} UTC) are too old for retention.ms={limit.retention_ms}. "
            f"To keep them, first run `chronik config set topic {self._topic} retention.ms=-1`. Or {self._restamping}"
        )
