"""Real producers behind one blocking interface, for tests in which they outlive their cluster."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Protocol

import aiokafka
import aiokafka.errors
import confluent_kafka
import kafka
import kafka.errors

from tests.integration.support.clients import QUIET
from tests.support.conditions import WAIT_S

TIMEOUT_MS = 900_000
"""Of transactions, so that none times out on a slow machine."""
NO_REBOOTSTRAP = {"metadata.recovery.strategy": "none"}
"""librdkafka would send offsets to a connection that it has given up (docs/reference/client-issues.md)."""


class ClientFailedError(Exception):
    """The client has reported an error."""


class SurvivingProducer(Protocol):
    """An idempotent producer, which is transactional if it has an id. All methods but `close` wait for their result, and raise ClientFailedError.

    `fatal_steps`: the methods after whose failure the client can do nothing more, whichever error the broker returns.
    """

    fatal_steps: frozenset[str]

    def __init__(self, bootstrap: str, transactional_id: str | None) -> None: ...

    def begin(self) -> None: ...

    def send(self, topic: str, value: bytes) -> None: ...

    def send_offset(self, group: str, topic: str, offset: int) -> None: ...

    def commit(self) -> None: ...

    def abort(self) -> None: ...

    def close(self) -> None: ...


class Librdkafka:
    """The producer of confluent-kafka."""

    fatal_steps: frozenset[str] = frozenset()

    def __init__(self, bootstrap: str, transactional_id: str | None) -> None:
        self._settings = {"bootstrap.servers": bootstrap, **QUIET}
        own = {"transactional.id": transactional_id, "transaction.timeout.ms": TIMEOUT_MS} if transactional_id else {}
        self._producer = confluent_kafka.Producer({**self._settings, "enable.idempotence": True, **NO_REBOOTSTRAP, **own})
        if transactional_id:
            self._call(self._producer.init_transactions, WAIT_S)

    def begin(self) -> None:
        self._call(self._producer.begin_transaction)

    def send(self, topic: str, value: bytes) -> None:
        reports: list[object] = []
        self._call(self._producer.produce, topic, value, on_delivery=lambda error, message: reports.append(error))
        assert self._call(self._producer.flush, WAIT_S) == 0, "the record was not answered"
        (error,) = reports
        if error is not None:
            raise ClientFailedError(error)

    def send_offset(self, group: str, topic: str, offset: int) -> None:
        consumer = confluent_kafka.Consumer({**self._settings, "group.id": group})
        metadata = consumer.consumer_group_metadata()
        consumer.close()
        self._call(self._producer.send_offsets_to_transaction, [confluent_kafka.TopicPartition(topic, 0, offset)], metadata, WAIT_S)

    def commit(self) -> None:
        self._call(self._producer.commit_transaction, WAIT_S)

    def abort(self) -> None:
        self._call(self._producer.abort_transaction, WAIT_S)

    def close(self) -> None:
        self._producer.purge()

    @staticmethod
    def _call(method: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except confluent_kafka.KafkaException as error:
            raise ClientFailedError(error) from error


class KafkaPython:
    """The producer of kafka-python."""

    fatal_steps = frozenset({"commit"})

    def __init__(self, bootstrap: str, transactional_id: str | None) -> None:
        own = {"transactional_id": transactional_id, "transaction_timeout_ms": TIMEOUT_MS} if transactional_id else {}
        self._producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True, reconnect_backoff_max_ms=200, **own)
        if transactional_id:
            self._call(self._producer.init_transactions)

    def begin(self) -> None:
        self._call(self._producer.begin_transaction)

    def send(self, topic: str, value: bytes) -> None:
        self._call(lambda: self._producer.send(topic, value).get(WAIT_S))

    def send_offset(self, group: str, topic: str, offset: int) -> None:
        offsets = {kafka.TopicPartition(topic, 0): kafka.OffsetAndMetadata(offset, "", -1)}
        self._call(self._producer.send_offsets_to_transaction, offsets, group)

    def commit(self) -> None:
        self._call(self._producer.commit_transaction)

    def abort(self) -> None:
        self._call(self._producer.abort_transaction)

    def close(self) -> None:
        self._producer.close(timeout=0)

    @staticmethod
    def _call(method: Any, *arguments: Any) -> None:
        try:
            method(*arguments)
        except kafka.errors.KafkaError as error:
            raise ClientFailedError(error) from error


class Aiokafka:
    """The producer of aiokafka, on an event loop that keeps running between the calls."""

    fatal_steps = frozenset({"send_offset", "commit"})

    def __init__(self, bootstrap: str, transactional_id: str | None) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

        async def start() -> None:
            self._producer = aiokafka.AIOKafkaProducer(
                bootstrap_servers=bootstrap, enable_idempotence=True, transactional_id=transactional_id, transaction_timeout_ms=TIMEOUT_MS
            )
            await self._producer.start()

        self._run(start())

    def begin(self) -> None:
        self._run(self._producer.begin_transaction())

    def send(self, topic: str, value: bytes) -> None:
        self._run(self._producer.send_and_wait(topic, value))

    def send_offset(self, group: str, topic: str, offset: int) -> None:
        self._run(self._producer.send_offsets_to_transaction({aiokafka.TopicPartition(topic, 0): offset}, group))

    def commit(self) -> None:
        self._run(self._producer.commit_transaction())

    def abort(self) -> None:
        self._run(self._producer.abort_transaction())

    def close(self) -> None:
        with suppress(ClientFailedError):  # the fatal error once more
            self._run(self._producer.stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, call: Coroutine[Any, Any, Any]) -> None:
        try:
            asyncio.run_coroutine_threadsafe(call, self._loop).result(WAIT_S)
        except aiokafka.errors.KafkaError as error:
            raise ClientFailedError(error) from error
