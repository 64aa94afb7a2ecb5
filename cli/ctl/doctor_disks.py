"""Checks of `journal/` and `wal/` on disks of their own, for `chronik doctor`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from cli.ctl.findings import PROBLEM, Finding
from cli.ctl.machine import check_data_directory
from wal.disks import FOLDERS
from wal.filesystem import RealFileSystem

if TYPE_CHECKING:
    from broker.config import NodeConfig


def check_other_disks(data_dir: str) -> Iterator[Finding]:
    """Each gets the checks of the data directory."""
    files = RealFileSystem()
    for name in FOLDERS:
        if files.is_apart(f"{data_dir}/{name}"):
            yield check_data_directory(f"{data_dir}/{name}")


def check_disks_of_stopped_node(config: NodeConfig) -> Iterator[Finding]:
    """Whether its links and mounts would let it start."""
    from cli.disk_links import check_links
    from cli.exits import StartError

    try:
        check_links(config)
    except StartError as error:
        yield Finding("disk", PROBLEM, str(error), "see docs/operations/disks.md")
    except PermissionError:
        return  # `check_data_directory` reports it
    else:
        yield from check_other_disks(str(config.data_dir))
