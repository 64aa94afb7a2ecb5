import asyncio
from typing import TYPE_CHECKING

import django
from asgiref.sync import sync_to_async
from django.db import connection

import chronik

if django.VERSION >= (6, 0):
    from django import tasks as api
else:
    import django_tasks as api

if TYPE_CHECKING:
    from django.tasks import TaskContext

calls = []


@api.task
def note(*args, **kwargs):
    calls.append((args, kwargs))
    print(" ".join(map(str, ["noted", *args])))


@api.task(queue_name="mail", takes_context=True)
def mail(context: TaskContext, failures, how="raise"):
    calls.append((context.attempt, context.task_result))
    if context.attempt <= failures:
        raise {"raise": OSError("no server"), "reject": chronik.Reject("no address"), "retry": chronik.Retry(after=0)}[how]


@api.task(takes_context=True)
async def query(context, number):
    calls.append((context.attempt, await sync_to_async(_select)(number)))


@api.task(queue_name="mail")
async def hang():
    await asyncio.Event().wait()


@api.task
def echo(value, how="return"):
    """`how` chooses what the task does with the value, which is a list."""
    if "change" in how:
        value.append({"not", "JSON"})
    if "raise" in how:
        raise KeyError("no such order")
    return {"return": (value, b"bytes"), "object": object()}.get(how)


@api.task(takes_context=True)
async def attempt(context):
    return context.attempt, context.task_result.status


def _select(number):
    with connection.cursor() as cursor:
        return cursor.execute("select %s", [number]).fetchone()[0]


def plain():
    calls.append("plain")


under_another_name = api.task(plain)
