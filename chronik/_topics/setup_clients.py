"""Lets the workers of a process prepare their topics and groups on a few threads and connections, however many they are."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Thread, get_ident
from typing import Any, NamedTuple, TypeVar

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError, UnreachableError
from chronik._topics.link import Link

THREADS = 4
Item = TypeVar("Item")


class _Batch(NamedTuple):
    items: list[Any]
    task: asyncio.Task[None]


class SetupClients:
    """Each of its threads keeps a client for each cluster, until `close`. `seconds` is their timeout."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._threads = ThreadPoolExecutor(THREADS, "chronik-setup")
        self._clients: dict[tuple[int, Link], Client] = {}
        self._outages: dict[Link, Exception] = {}
        """These clusters have not responded. Further work fails at once, or the timeouts of all workers would add up."""
        self._batches: dict[tuple[Link, object], _Batch] = {}
        """These still take items."""

    def together(self, link: Link, work: Callable[[Client, Sequence[Item]], None], item: Item) -> asyncio.Task[None]:
        """Call `work` once, for all items that are given in this turn of the event loop.

        Errors of the cluster are dropped, so `work` may do only what each worker would otherwise do for itself.
        """
        if (link, work) not in self._batches:
            self._batches[link, work] = _Batch([], asyncio.create_task(self._run_batch(link, work)))
        batch = self._batches[link, work]
        batch.items.append(item)
        return batch.task

    async def _run_batch(self, link: Link, work: Callable[[Client, Sequence[Item]], None]) -> None:
        await asyncio.sleep(0)  # a loop can start tasks eagerly
        items = self._batches.pop((link, work)).items
        with suppress(ClientError, OSError):
            await self.run(link, lambda client: work(client, items))

    async def run(self, link: Link, work: Callable[[Client], None]) -> None:
        """Raises what `work` raises."""
        await asyncio.wrap_future(self._threads.submit(self._run, link, work))

    def _run(self, link: Link, work: Callable[[Client], None]) -> None:
        if link in self._outages:
            raise self._outages[link].with_traceback(None)
        key = get_ident(), link
        if key not in self._clients:
            self._clients[key] = link.client(self._seconds).for_setup()
        try:
            work(self._clients[key])
        except (UnreachableError, OSError) as error:
            self._outages[link] = error
            raise

    def close(self) -> None:
        """Does not wait. After a cancellation, work that has begun still has its client."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        Thread(target=self._close_clients, name="chronik-setup", daemon=True).start()

    def _close_clients(self) -> None:
        self._threads.shutdown()
        for client in self._clients.values():
            client.close()
