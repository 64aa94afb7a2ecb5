"""Makes sure before a restore that the other seeds have no cluster.

Otherwise a node that has lost its disk, and still has `--restore-from`, would found a second cluster and take the bucket from the running one.
"""

from __future__ import annotations

import asyncio
import sys
from random import Random

import msgspec

from broker.config import NodeConfig
from broker.io.links import Links
from broker.metadata.joining.bootstrap import ClusterInfo
from broker.metadata.joining.joiner import INFO_TIMEOUT_MS, METHOD_INFO
from cli.exits import Exit, StartError
from cli.start import check_ports

AGAIN_S = 0.5
REPORT_EVERY = 60


def wait_for_empty_seeds(config: NodeConfig) -> None:
    """Blocks until each other seed has answered. Raises StartError if one belongs to a cluster."""
    if config.cluster_enabled and any(seed.node_id != config.node_id for seed in config.seeds):
        check_ports(config)
        asyncio.run(_wait(config))


async def _wait(config: NodeConfig) -> None:
    links = Links(config, Random(), lambda error: print(f"The seeds cannot be asked: {error}", file=sys.stderr))
    waiting, turn = [seed for seed in config.seeds if seed.node_id != config.node_id], 0
    await links.start(1)
    try:
        while waiting:
            for seed in tuple(waiting):
                try:
                    info = msgspec.msgpack.decode(await links.call_address(seed.address, METHOD_INFO, b"", INFO_TIMEOUT_MS), type=ClusterInfo)
                except (OSError, msgspec.MsgspecError) as error:
                    if turn % REPORT_EVERY == 1:
                        print(f"The restore waits until seed {seed} runs with an empty data directory: {error}", file=sys.stderr)
                    continue
                if info.cluster_id:
                    raise StartError(
                        Exit.USAGE,
                        f"nothing is restored, because seed {seed} belongs to cluster {info.cluster_id}. To replace this node's disk, "
                        "remove --restore-from and --take-over (docs/operations/disk-lost.md); to restore, empty the data directories of all nodes",
                    )
                waiting.remove(seed)
            turn += 1
            await asyncio.sleep(AGAIN_S if waiting else 0)
    finally:
        await links.stop()
