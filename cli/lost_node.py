"""`chronik remove-lost-node`: removes a lost node from the groups of a stopped node (`broker.replicas.lost_node`)."""

from __future__ import annotations

from chronik._base.errors import DataDirectoryError, WalError
from cli.config import Settings, node_config
from cli.exits import Exit, StartError, explain
from cli.file_modes import writing_as_the_node


def run(settings: Settings, lost: int) -> int:
    """Run the command and return the exit code. The node of this data directory must be stopped, because its lock is taken."""
    from broker.metadata.joining.identity import IdentityStore
    from broker.replicas.lost_node import remove_lost_node
    from chronik._kafka.records.reader import newest_timestamp
    from wal.filesystem import RealFileSystem
    from wal.logs.store import WalStore
    from wal.settings import WalSettings

    config = node_config(settings)
    files, directory = RealFileSystem(), str(config.data_dir)
    try:
        identity = IdentityStore(files, directory).load()
        if identity is None or identity.state != "member":
            raise DataDirectoryError(
                f"{directory} does not belong to a member of a cluster; use the data directory of a node that still has its data"
            )
        if identity.node_id == lost:
            raise DataDirectoryError(f"{directory} belongs to node {lost} itself; run this on a node that still has its data")
        with writing_as_the_node(config.data_dir):
            store = WalStore.open(files, directory, WalSettings(segment_bytes=config.storage.segment_size_bytes), newest_timestamp)
            try:
                outcomes = remove_lost_node(store, identity.node_id, lost)
            finally:
                store.close()
    except (WalError, OSError) as error:
        raise explain(error) or StartError(Exit.UNEXPECTED, str(error)) from error
    for outcome in outcomes:
        print(f"{outcome.name}: {f'unchanged: {outcome.kept}' if outcome.kept else f'continues with node {identity.node_id} alone'}")
    if not outcomes:
        print(f"no group of this node has a replica on node {lost}")
    return Exit.OK
