"""Lets the workers of a process prepare their topics and groups on a few threads and connections, however many they are."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Thread, get_ident

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import UnreachableError
from chronik._topics.link import Link

THREADS = 4


class SetupClients:
    """Each of its threads keeps a client for each cluster, until `close`. `seconds` is their timeout."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._threads = ThreadPoolExecutor(THREADS, "chronik-setup")
        self._clients: dict[tuple[int, Link], Client] = {}
        self._outages: dict[Link, Exception] = {}
        """These clusters have not responded. Further work fails at once, or the timeouts of all workers would add up."""

    async def run(self, link: Link, work: Callable[[Client], None]) -> None:
        """Raises what `work` raises."""
        await asyncio.wrap_future(self._threads.submit(self._run, link, work))

    def _run(self, link: Link, work: Callable[[Client], None]) -> None:
        if link in self._outages:
            raise self._outages[link].with_traceback(None)
        key = get_ident(), link
        if key not in self._clients:
            self._clients[key] = link.client(self._seconds)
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
