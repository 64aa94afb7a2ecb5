"""Transfer of a snapshot file between nodes, in chunks. It fails if either process ends or their connection breaks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from chronik._base.errors import WalError
from wal.entry import GroupId

CHUNK_BYTES = 256


def carry_snapshot(
    cluster: Any, sender: Any, receiver: Any, what: tuple[GroupId, int, int], reader: Any, writer: Any, done: Callable[[bool], None]
) -> None:
    """`what` = (group, index, term). `reader` and `writer` are the two ends, opened; `done` runs on the sender's loop."""
    network, scheduler = cluster.network, cluster.scheduler
    near, far, driver = sender.clock, receiver.clock, receiver.driver
    position = 0

    def end(ok: bool) -> None:
        cluster.counts["snapshot_sent" if ok else "snapshot_broken_off"] += 1
        near.run(lambda: done(ok))

    def chunk() -> None:
        nonlocal position
        if not near.alive or not far.alive or network.cuts[sender.id, receiver.id] or network.cuts[receiver.id, sender.id]:
            if far.alive:
                writer.abort()
            end(False)
            return
        if near.stopped or far.stopped:
            scheduler.at(50_000, chunk)
            return
        try:
            data = reader.read(position, CHUNK_BYTES)
            if data:
                writer.write(position, data)
                position += len(data)
                scheduler.at(scheduler.random.randrange(*network.delay_us), chunk)
                return
            path = writer.finish()
        except OSError, WalError:
            writer.abort()
            end(False)
            return
        far.run(lambda: driver.on_snapshot(sender.id, *what, path))
        end(True)

    scheduler.at(scheduler.random.randrange(*network.delay_us), chunk)
