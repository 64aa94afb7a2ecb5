"""Writes Kafka requests that change the cluster to the audit log, with their result. `broker.serving.authorization` writes the refusals.

Handlers are wrapped when their routes are made, so requests that are not audited cost nothing.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any

from broker.io import audit
from broker.io.steps import Steps
from broker.network.request import ClientConnection, Request
from broker.security.acls import ANONYMOUS
from broker.serving.api import Api
from broker.serving.long_responses import Build
from broker.serving.services import Services
from broker.serving.summary import fields_of, summary
from broker.settings.names import is_secret
from broker.settings.topic import TOPIC_SETTINGS
from chronik._base.address import canonical_host, host_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.offset_commit import OffsetCommitRequest
from chronik._kafka.protocol.api_keys import APIS, ApiKey
from chronik._kafka.protocol.message import Message, Structure

ERRORS_MAX = 100
SERIES_MS, SERIES_MAX = 60_000, 10_000
_ROUTINE = re.compile(
    "Describe|List|Fetch|Heartbeat|Telemetry|Sasl|ApiVersions|Metadata|FindCoordinator|InitProducerId|OffsetForLeaderEpoch|(Join|Sync|Leave)Group"
)
_ERROR_NAMES = {int(code): code.name for code in ErrorCode}


def is_audited(api: Api[Any]) -> bool:
    if api.audited is not None:
        return api.audited
    return not api.steady and not _ROUTINE.search(APIS[api.key].name)


def write_request(asked: Request, result: str, **details: Any) -> None:
    connection = asked.connection
    user = (connection.session.user if connection.session is not None else "") or ANONYMOUS
    client_id = (asked.client_id or "")[: audit.TEXT_MAX]
    audit.write(asked.route.name, result, user, canonical_host(host_of(connection.peer)), client_id=client_id, **details)


def audited(api: Api[Any], handle: Callable[..., Any]) -> Callable[..., Any]:
    """`handle`: of `returning`, or of `replying`."""
    if audit.is_on() and api.key == ApiKey.OFFSET_COMMIT:
        return _Resets(handle).handle
    return _watched(handle) if audit.is_on() and is_audited(api) else handle


def _watched(handle: Callable[..., Any]) -> Callable[..., Any]:
    def run(services: Services, request: Request, body: Message, reply: Callable[[Any], None] | None = None) -> Any:
        change = _Change(request, body)
        with change.failures():
            if reply is None:
                return change.watch(handle(services, request, body))
            return handle(services, request, body, lambda response: reply(change.watch(response)))

    return run


class _Resets:
    """A commit from outside a group resets it. Consumers that assign their own partitions send the same all the time, so of a series on one
    connection only the first is written."""

    def __init__(self, handle: Callable[..., Any]) -> None:
        self._plain, self._watched = handle, _watched(handle)
        self._last_ms: OrderedDict[tuple[ClientConnection, int], int] = OrderedDict()  # by hash of the group; oldest first

    def handle(self, services: Services, request: Request, body: OffsetCommitRequest, reply: Callable[[Any], None]) -> Any:
        resets = body.generation_id_or_member_epoch < 0 and self._begins_series(request.connection, body.group_id, services.broker.clock.now_ms())
        return (self._watched if resets else self._plain)(services, request, body, reply)

    def _begins_series(self, connection: ClientConnection, group: str, now_ms: int) -> bool:
        last_ms, key = self._last_ms, (connection, hash(group))
        while last_ms and (len(last_ms) > SERIES_MAX or next(iter(last_ms.values())) <= now_ms - SERIES_MS):
            last_ms.popitem(last=False)
        begins = last_ms.pop(key, None) is None
        last_ms[key] = now_ms
        return begins


class _Change:
    def __init__(self, request: Request, body: Message) -> None:
        self._write = partial(write_request, request, request=summary(body, _is_public))

    @contextmanager
    def failures(self) -> Iterator[None]:
        try:
            yield
        except KafkaError as error:
            self._end([{"error": error.code.name}])
            raise
        except BaseException:  # also if it is cancelled: the change may still happen
            self._write(audit.UNKNOWN)
            raise

    def watch(self, response: Any) -> Any:
        """Return a response of the same kind. The line is written when it is complete."""
        if isinstance(response, Message):
            self._end(list(islice(_errors(response, {}), ERRORS_MAX)))
            return response
        return partial(self._built, response) if callable(response) else self._awaited(response)

    def _built(self, build: Build) -> Steps[Any]:
        with self.failures():
            return self.watch((yield from build()))

    async def _awaited(self, pending: Coroutine[Any, Any, Message]) -> Any:
        with self.failures():
            return self.watch(await pending)

    def _end(self, errors: list[dict[str, Any]]) -> None:
        if not errors:
            self._write(audit.OK)
            return
        timed_out = any(one["error"] == ErrorCode.REQUEST_TIMED_OUT.name for one in errors)
        self._write(audit.UNKNOWN if timed_out else audit.FAILED, errors=errors)


def _is_public(field: str, beside: Mapping[str, Any]) -> bool:
    """Secrets of Kafka's requests are bytes, or values of settings."""
    if field != "value":
        return True
    setting = str(beside.get("name"))
    return setting in TOPIC_SETTINGS or not is_secret(setting)


def _errors(response: Structure, place: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The error codes, each with the names of its element. Their messages could repeat a secret."""
    fields = fields_of(response)
    names = {name: fields[name] for name in ("name", "topic", "resource_name", "group_id", "user", "partition_index") if name in fields}
    place = place | summary(names, _is_public)
    if code := fields.get("error_code"):
        yield {**place, "error": _ERROR_NAMES.get(code, code)}
    for name, value in fields.items():
        if isinstance(value, list) and name not in ("configs", "matching_acls"):  # long, and without errors
            for element in value:
                if isinstance(element, Structure):
                    yield from _errors(element, place)
