"""The way to object stores, as a part of a node's `Environment`. The defaults are the real ones."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from broker.config import RemoteConfig
from broker.remote.bucket import Bucket, open_bucket
from broker.remote.limits import DEFAULT_LIMITS, RemoteLimits
from broker.remote.threads import on_thread

_T = TypeVar("_T")


class OnThread(Protocol):
    def __call__(self, work: Callable[[], _T], /) -> Awaitable[_T]: ...


@dataclass(frozen=True, slots=True)
class BucketAccess:
    """`open` and the methods of its result block, so they are called through `on_thread`."""

    open: Callable[[RemoteConfig], Bucket] = open_bucket
    on_thread: OnThread = on_thread
    limits: RemoteLimits = DEFAULT_LIMITS
