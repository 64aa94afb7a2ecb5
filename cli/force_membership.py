"""`chronik admin force-membership`: recovers a cluster that has lost a majority of its nodes (`broker.replicas.forced_recovery`)."""

from __future__ import annotations

import socket
import sys
from typing import TYPE_CHECKING

import msgspec

from chronik._base.errors import DataDirectoryError, WalError
from cli.config import ConfigError, Settings, node_config
from cli.exits import Exit, StartError, explain
from cli.file_modes import writing_as_the_node

if TYPE_CHECKING:
    from broker.replicas.forced_recovery import Survey

PROBE_TIMEOUT_S = 1.0


class Members(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()


def run(settings: Settings, node_id: int, members: str, dry_run: bool, yes: bool) -> int:
    """Run the command and return the exit code. The node of this data directory must be stopped, because its lock is taken."""
    from broker.io.clock import wall_time_ms
    from broker.io.seal import read_provenance
    from broker.metadata.joining.identity import IdentityStore, as_recovered
    from broker.replicas.forced_recovery import recover_alone, survey
    from chronik._kafka.records.reader import newest_timestamp
    from wal.filesystem import RealFileSystem
    from wal.logs.store import WalStore
    from wal.settings import WalSettings
    from wal.snapshot import SnapshotStore

    wanted = _parse(members)
    config = node_config(settings)
    files, directory = RealFileSystem(), str(config.data_dir)
    try:
        identities = IdentityStore(files, directory)
        identity = identities.load()
        if identity is None or identity.state != "member":
            raise DataDirectoryError(f"{directory} does not belong to a member of a cluster; use the data directory of a node that has its data")
        if identity.node_id != node_id:
            raise DataDirectoryError(f"{directory} belongs to node {identity.node_id}, not to node {node_id}; run this on node {node_id}")
        written_ms = read_provenance(directory).written_ms
        with writing_as_the_node(config.data_dir):
            store = WalStore.open(files, directory, WalSettings(segment_bytes=config.storage.segment_size_bytes), newest_timestamp)
            try:
                found = survey(store, SnapshotStore(files, str(config.storage.snapshot_dir), config.storage.snapshot_compression), node_id)
                _check_members(wanted, node_id, found)
                _describe(found, node_id)
                if dry_run:
                    print("\nDry run: nothing was changed.")
                    return Exit.OK
                _check_others_are_down(found, node_id)
                if not (yes or _confirmed(node_id)):
                    print("Nothing was changed.")
                    return Exit.UNEXPECTED
                recovered = as_recovered(identity)
                identities.save(recovered)  # first: if the next step fails, the former nodes are refused, and the command can be repeated
                recover_alone(store, found, node_id, recovered.cluster_id, written_ms, wall_time_ms())
            finally:
                store.close()
    except (WalError, OSError) as error:
        raise explain(error) or StartError(Exit.UNEXPECTED, str(error)) from error
    print(f"\nNode {node_id} is the only voter of its groups. Start it, then start the other nodes with empty data directories.")
    return Exit.OK


def _parse(members: str) -> Members:
    try:
        return msgspec.json.decode(members, type=Members)
    except msgspec.MsgspecError as error:
        raise ConfigError([f"""--members is {members!r}, but must look like '{{"voters":[1],"learners":[]}}': {error}"""]) from error


def _check_members(wanted: Members, node_id: int, found: Survey) -> None:
    named = {*wanted.voters, *wanted.learners}
    unknown = sorted(named - {node_id, *found.others})
    if unknown:
        raise ConfigError([f"--members names {unknown}, but the cluster has only the nodes {sorted((node_id, *found.others))}"])
    if node_id not in wanted.voters:
        raise ConfigError([f"node {node_id} is not among the voters in --members, but it is the node that continues"])
    if named != {node_id} or wanted.learners:
        others = sorted(named - {node_id}) or [node_id]
        text = f"--members also names {others}, but only one node can continue: replicas of different nodes may differ. "
        raise ConfigError([text + f"""Use '{{"voters":[{node_id}],"learners":[]}}'; the others join afterwards with empty data directories"""])


def _describe(found: Survey, node_id: int) -> None:
    """Print what continues, and what is lost as far as this node can know."""
    print(f"{'GROUP':<40} {'LAST INDEX':>12} {'COMMITTED':>12}  ACKNOWLEDGED ENTRIES")
    for group in found.groups:
        known = f"cannot continue: {group.unusable}" if group.unusable else "some may be missing" if group.may_lack else "complete"
        print(f"{group.name:<40} {group.last_index:>12} {group.committed_index:>12}  {known}")
    print("\nCommitted: as far as this node knows on its disk. Later entries are kept, because they may have been acknowledged.")
    if found.lost:
        print(f"\nLOST, because node {node_id} has no usable replica: {', '.join(sorted(found.lost.values()))}")
    if found.others:
        print(f"\nNodes {', '.join(map(str, found.others))} are removed. Their data directories can never be used in this cluster again.")
    print("What the removed nodes acknowledged without this node is lost, and also topics that only they knew.")


def _check_others_are_down(found: Survey, node_id: int) -> None:
    """Raise StartError if another node answers: perhaps its data is not lost, and two clusters must not run."""
    for broker in found.image.brokers.values():
        if broker.node_id == node_id:
            continue
        host, _, port = broker.raft_address.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), PROBE_TIMEOUT_S).close()
        except OSError:
            continue
        raise StartError(
            Exit.UNEXPECTED,
            f"node {broker.node_id} answers at {broker.raft_address}. If a majority of the nodes can run, start them: nothing is lost then. "
            "Otherwise stop this one first",
        )


def _confirmed(node_id: int) -> bool:
    if not sys.stdin.isatty():
        raise StartError(Exit.USAGE, "this command asks for confirmation, but there is no terminal; add --yes")
    print("\nDo this only if a majority of the nodes is lost for good. It cannot be undone.")
    return input(f"Type the id of the node that continues ({node_id}) to go on: ").strip() == str(node_id)
