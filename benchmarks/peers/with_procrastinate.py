"""An empty job on Procrastinate. Without arguments, the program is its worker, which deletes finished jobs."""

from __future__ import annotations

import logging
import os
import sys

import procrastinate
import uvloop

from benchmarks.peers.journal import note_begin
from benchmarks.peers.sending import CONCURRENCY, URL, send_from_tasks

CONNECTIONS = 10

logging.getLogger("procrastinate").setLevel(logging.ERROR)  # it warns of a main module, which is harmless for a job with a name
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ[URL], min_size=CONNECTIONS, max_size=CONNECTIONS))


async def _job(number: int) -> None:
    note_begin(number)


job = app.task(name="job")(_job)


async def main() -> None:
    async with app.open_async():
        if not await app.check_connection_async():
            await app.schema_manager.apply_schema_async()
        if sys.argv[1:]:
            await send_from_tasks(lambda number: job.defer_async(number=number))
        else:
            await app.run_worker_async(concurrency=CONCURRENCY, delete_jobs="successful")


if __name__ == "__main__":
    uvloop.run(main())
