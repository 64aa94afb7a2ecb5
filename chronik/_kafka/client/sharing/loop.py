"""Runs the one thread that does the I/O of all share consumers of a process and cluster (docs/adr/0137).

It is a thread of the operating system, also under gevent, and opens all its sockets itself. It ends with its last consumer.
"""

from __future__ import annotations

import _thread
import os
import selectors
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple, Protocol

from chronik._clock import monotonic
from chronik._forks import PerProcess, abandon_after_fork
from chronik._kafka.client.connection.background import BackgroundClient
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.metadata import MetadataCache
from chronik._kafka.client.connection.pool import ClientPool
from chronik._kafka.client.connection.wakeup import Wakeup
from chronik._kafka.client.sharing.channels import Channels
from chronik._kafka.client.sharing.refresh import Refresh

HEARTBEATS_AT_ONCE = 3
"""Each needs a thread while heartbeats are due, and keeps a connection to every coordinator."""


def native(name: str) -> Any:
    """Return a function of `_thread` as it was before gevent replaced it."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(_thread, name) if monkey is None else monkey.get_original("_thread", name)


class Shared(NamedTuple):
    """All pumps of a loop reach the cluster through these."""

    cache: MetadataCache
    channels: Channels
    refresh: Refresh
    """It is apart from the heartbeats, because a new leader must be found within seconds."""
    heartbeat_pool: ClientPool


class Pump(Protocol):
    """A pump does the work of a loop for one consumer."""

    def step(self, now_s: float) -> float | None:
        """Do what is due, without waiting. Returns when to step again, or None at the end."""

    def close(self) -> None:
        """Let go of all that is shared, also after a step has raised."""


class Registration:
    """Connects one consumer with a loop.

    The loop's thread calls `make_pump`, and in the end `on_end`, with the exception if there was one.
    """

    def __init__(self, make_pump: Callable[[Shared], Pump], on_end: Callable[[Exception | None], None]) -> None:
        self.on_end = on_end
        self.due_s = 0.0
        self.has_ended = False
        self._make_pump = make_pump
        self._pump: Pump | None = None
        self._loop: ShareLoop | None = None

    def join(self, client: Client) -> None:
        """Clients with the same cache, login, TLS context and timeout share a loop. A certificate names a user, too."""
        registry = _registry.get()
        key = client.cache, client.access, client.seconds
        with registry.lock:
            if key not in registry.loops:
                registry.loops[key] = ShareLoop(client, registry.lock, partial(registry.loops.pop, key))
            self._loop = registry.loops[key]
            self._loop.registrations += (self,)
        self.set()

    def set(self) -> None:
        """Let the pump step soon. Any thread may call it."""
        if self._loop is not None:
            self._loop.woken[self] = None
            self._loop.wake()

    def mark(self) -> None:
        """Do the same on the loop's own thread, without a system call."""
        if self._loop is not None:
            self._loop.woken[self] = None

    def step(self, shared: Shared) -> bool:
        """Returns whether it goes on."""
        if self._pump is None:
            self._pump = self._make_pump(shared)
        due_s = None
        try:
            due_s = self._pump.step(monotonic())
        finally:
            if due_s is None:
                self._pump.close()
            else:
                self.due_s = due_s
        return due_s is not None


class ShareLoop:
    """Steps the pumps that are woken or due. An exception of one ends only that one. `retire` lets no further consumer find the loop."""

    def __init__(self, client: Client, lock: Any, retire: Callable[[], object]) -> None:
        self.registrations: tuple[Registration, ...] = ()
        """It is replaced under `lock`, which the creator holds until it has added the first."""
        self.woken: dict[Registration, None] = {}
        """These step in the next turn. Any thread may add one."""
        self._due_s = 0.0
        """No other is due earlier."""
        self._client = client
        self._lock = lock
        self._retire = retire
        self._wakeup: Wakeup | None = None
        self._channels: Channels | None = None
        abandon_after_fork(self)
        native("start_new_thread")(self._run, ())

    def wake(self) -> None:
        if self._wakeup is not None:
            self._wakeup.set()

    def abandon(self) -> None:
        """Let go in the child of a fork, which has no thread. Its copies of the sockets would keep the locks of a killed parent."""
        descriptors = [] if self._channels is None else self._channels.descriptors()
        with open(os.devnull, "rb") as nothing:
            for descriptor in descriptors:
                with suppress(OSError):
                    os.dup2(nothing.fileno(), descriptor, inheritable=False)  # the socket object still closes this number later

    def _run(self) -> None:
        with self._lock:
            pass  # now it has its first registration
        try:
            with ExitStack() as stack:
                selector = stack.enter_context(selectors.DefaultSelector())
                shared = self._open(stack, selector)
                while self.registrations:
                    self._turn(shared, selector)
        except Exception as error:  # noqa: BLE001 - each consumer raises it
            while self.registrations:
                self._end(self.registrations[0], error)

    def _open(self, stack: ExitStack, selector: selectors.BaseSelector) -> Shared:
        self._wakeup = stack.enter_context(closing(Wakeup()))
        selector.register(self._wakeup, selectors.EVENT_READ, partial(self._wakeup.wait, 0))
        self._channels = stack.enter_context(closing(Channels(self._client, selector, self._wakeup)))
        refresh = stack.enter_context(closing(Refresh(BackgroundClient(self._client.another(), self._wakeup))))
        heartbeat_pool = stack.enter_context(closing(ClientPool(self._client.for_setup(), HEARTBEATS_AT_ONCE, self._wakeup.set)))
        return Shared(self._client.cache, self._channels, refresh, heartbeat_pool)

    def _turn(self, shared: Shared, selector: selectors.BaseSelector) -> None:
        """Wait for a response, a wakeup or a time, and then step those whom it concerns."""
        now_s = monotonic()
        due_s = min(shared.channels.watch(now_s), shared.refresh.step(now_s), shared.heartbeat_pool.step(now_s))
        due_s = 0.0 if self.woken else min(due_s, self._due_s)
        for key, _ in selector.select(max(due_s - monotonic(), 0)):
            key.data()
        shared.channels.step()
        now_s = monotonic()
        if now_s >= self._due_s:
            self._wake_due(now_s)
        for registration in list(self.woken):
            del self.woken[registration]
            if not registration.has_ended:
                self._step(registration, shared)

    def _wake_due(self, now_s: float) -> None:
        self._due_s = inf
        for registration in self.registrations:
            if registration.due_s <= now_s:
                self.woken[registration] = None
            elif registration.due_s < self._due_s:
                self._due_s = registration.due_s

    def _step(self, registration: Registration, shared: Shared) -> None:
        try:
            goes_on = registration.step(shared)
        except Exception as error:  # noqa: BLE001 - its consumer raises it
            self._end(registration, error)
            return
        if goes_on:
            self._due_s = min(self._due_s, registration.due_s)
        else:
            self._end(registration, None)

    def _end(self, registration: Registration, error: Exception | None) -> None:
        registration.has_ended = True
        with self._lock:
            self.registrations = tuple(one for one in self.registrations if one is not registration)
            if not self.registrations:
                self._retire()
        registration.on_end(error)


class _Registry:
    """Holds the running loops of one process."""

    def __init__(self) -> None:
        self.lock = native("RLock")()
        self.loops: dict[tuple[MetadataCache, Access, float], ShareLoop] = {}


_registry = PerProcess(_Registry)
