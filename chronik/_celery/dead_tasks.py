"""Lets the caller of a dead task know: the state becomes FAILURE, and errbacks and chords go on (docs/adr/0112).

A worker that is killed can report nothing. So a task does not run at its last delivery: the worker that gets it reports the failure, and rejects it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from celery import signals, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend
from celery.exceptions import InvalidTaskError, MaxRetriesExceededError, NotRegistered
from kombu.exceptions import ContentDisallowed, DecodeError

from chronik._celery import log
from chronik._celery.channel import Message
from chronik._celery.reasons import failure_of
from chronik._jobs.client.task_reasons import task_name

RETRY_S = 5.0
_HEADERS = ("task", "group", "group_index", "root_id", "parent_id", "ignore_result")
_CANVAS = ("errbacks", "chain", "chord")


def give_up(consumer: Any, message: Message) -> None:
    """Settle a task at its last delivery. `consumer`: that of Celery's worker. The task stays locked until its state is stored."""
    if message.channel.closed or consumer.task_consumer is None:
        return  # the task goes back to its queue
    message.accept = consumer.task_consumer.accept  # kombu's consumer has not seen the message, so `accept_content` has yet to act
    request = _request(message)
    if request.id is None:
        message.reject()
        return
    error = MaxRetriesExceededError(f"{request.task}[{request.id}] is a dead letter: at each attempt, it was requeued or its worker died")
    try:
        has_succeeded = _has_succeeded(consumer.app, request)
        if not has_succeeded and _stores_errors(consumer.app, request):
            _backend(consumer.app, request).store_result(request.id, error, states.FAILURE, request=request)
    except Exception as failure:  # noqa: BLE001 - each backend has errors of its own
        log.warning("The failure of %s[%s] cannot be stored: %r. Trying again", request.task, request.id, failure)
        consumer.timer.call_after(RETRY_S, give_up, (consumer, message))
        return
    if has_succeeded:
        message.ack()  # only the acknowledgement of the last attempt was lost
        return
    log.error("%s. `chronik group resend` runs it again", error)
    if message.begin is not None:
        message.begin()  # its body or an errback may be what kills the workers
    report(consumer, message, error)
    message.reject()


def reject_undecodable(consumer: Any, message: Message, error: Exception) -> None:
    """In place of Celery's `on_decode_error`, which acknowledges the task. A worker with newer code may be able to read it."""
    request = _request(message)
    log.error("%s[%s] is rejected, because its body cannot be decoded: %r", request.task, request.id, error)
    report(consumer, message, error)
    message.reject()


def reject_unknown(consumer: Any, body: Any, message: Message, missing: KeyError) -> None:
    """Around Celery's `on_unknown_task`, which stores the failure without a look at errbacks, chain and chord."""
    error = NotRegistered(*missing.args)
    message.failure = failure_of(next(iter(missing.args), None), error)
    if message.name_task is not None and missing.args:
        message.name_task(task_name(missing.args[0]), True)
    type(consumer).on_unknown_task(consumer, body, message, missing)
    request = _request(message, with_body=True)
    if request.errbacks or request.chain or request.chord:
        fail(consumer.app, request, error)


def reject_invalid(consumer: Any, body: Any, message: Message, error: Exception) -> None:
    """Around Celery's `on_invalid_task`, which reports nothing to the caller."""
    report(consumer, message, error)
    type(consumer).on_invalid_task(consumer, body, message, error)


def reject_foreign(consumer: Any, body: Any, message: Message) -> None:
    """The same for `on_unknown_message`."""
    report(consumer, message, InvalidTaskError("the message is not a task"))
    type(consumer).on_unknown_message(consumer, body, message)


def report(consumer: Any, message: Message, error: Exception) -> None:
    """Do what Celery does for a task whose process was lost. An error in that is logged, and does not end the worker."""
    request = _request(message, with_body=True)
    message.failure = message.failure or failure_of(request.task, error)
    if request.id is None:
        return
    fail(consumer.app, request, error)
    task = consumer.app.tasks.get(request.task)
    if task is not None:
        signals.task_failure.send(task, task_id=request.id, exception=error, args=request.args, kwargs=request.kwargs, traceback=None, einfo=None)
    if consumer.event_dispatcher:
        consumer.event_dispatcher.send("task-failed", uuid=request.id, exception=repr(error), traceback=None)


def revoke(consumer: Any, message: Message) -> None:
    """Do what Celery does when it discards a revoked task, for one that no worker will get."""
    if consumer.task_consumer is not None:
        message.accept = consumer.task_consumer.accept
    request = _request(message, with_body=True)
    try:
        _backend(consumer.app, request).mark_as_revoked(request.id, "revoked", request=request, store_result=_stores_errors(consumer.app, request))
    except Exception:  # noqa: BLE001 - each backend has errors of its own
        log.exception("%s[%s] is revoked, but that was not passed on", request.task, request.id)
    facts = {"terminated": False, "signum": None, "expired": False}
    task = consumer.app.tasks.get(request.task)
    if task is not None:
        signals.task_revoked.send(task, request=request, **facts)
    if consumer.event_dispatcher:
        consumer.event_dispatcher.send("task-revoked", uuid=request.id, **facts)


def fail(app: Any, request: Context, error: Exception) -> None:
    try:
        _backend(app, request).mark_as_failure(request.id, error, request=request, store_result=_stores_errors(app, request))
    except Exception:  # noqa: BLE001 - backends and errbacks have errors of their own
        log.exception("The failure of %s[%s] was not passed on", request.task, request.id)


def _request(message: Message, with_body: bool = False) -> Context:
    """The task's `request`, as far as it can be read. Protocol 1 has everything in the body."""
    properties = {name: message.properties.get(name) for name in ("reply_to", "correlation_id")}
    fields = {name: message.headers.get(name) for name in _HEADERS} | properties | {"delivery_info": message.delivery_info}
    fields["id"] = message.headers.get("id") or properties["correlation_id"]
    if with_body:
        with suppress(ContentDisallowed, DecodeError, TypeError, ValueError, AttributeError):
            fields |= _body_fields(message.decode())
    return Context(fields)


def _body_fields(body: Any) -> dict[str, Any]:
    if isinstance(body, dict):
        return {"group": body.get("taskset")} | body
    args, kwargs, embedded = body
    return {"args": args, "kwargs": kwargs} | {name: (embedded or {}).get(name) for name in _CANVAS}


def _backend(app: Any, request: Context) -> Any:
    return app.tasks.get(request.task, app).backend


def _stores_errors(app: Any, request: Context) -> bool:
    task = app.tasks.get(request.task)
    if task is None:
        return True
    is_ignored = task.ignore_result if request.ignore_result is None else request.ignore_result
    return bool(task.store_errors_even_if_ignored or not is_ignored)


def _has_succeeded(app: Any, request: Context) -> bool:
    """Only its caller can read a result of `rpc://`."""
    backend = _backend(app, request)
    return not isinstance(backend, DisabledBackend | RPCBackend) and bool(backend.get_state(request.id) == states.SUCCESS)
