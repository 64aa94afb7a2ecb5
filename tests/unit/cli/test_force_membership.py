"""`chronik admin force-membership` on the files of a stopped node."""

from __future__ import annotations

import io
import socket
from pathlib import Path

import pytest
from crc32c import crc32c

from broker.metadata.joining.identity import Identity, IdentityStore
from broker.metadata.records import BrokerRegistered, ClusterCreated, encode_records
from cli.config import ConfigError, load
from cli.exits import Exit, StartError
from cli.force_membership import run
from raft.core.membership import decode, encode, simple
from tests.unit.wal.helpers import SMALL
from wal.entry import META_GROUP, META_TOPIC, Entry, EntryKind
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore

CLUSTER = "ab" * 16
ALONE = '{"voters":[1],"learners":[]}'


@pytest.fixture
def other() -> socket.socket:
    """The port of node 2, open but not listening: nobody else can take it."""
    found = socket.socket()
    found.bind(("127.0.0.1", 0))
    return found


@pytest.fixture
def directory(tmp_path: Path, other: socket.socket) -> Path:
    """Data directory of node 1, in a cluster of nodes 1, 2 and 3."""
    data = tmp_path / "data"
    store = WalStore.open(RealFileSystem(), str(data), SMALL)
    log = store.create_group(META_GROUP, META_TOPIC, encode(simple([1, 2, 3])))
    address = f"127.0.0.1:{other.getsockname()[1]}"
    payload = encode_records([ClusterCreated(CLUSTER), BrokerRegistered(1, "", 9092, address), BrokerRegistered(2, "", 9092, address)])
    log.append([Entry(1, 1, EntryKind.DATA, (payload,), len(payload), crc32c(payload), 0, 3)])
    while (job := store.next_flush()) is not None:
        job.run()
        job.complete()
    store.close()
    IdentityStore(RealFileSystem(), str(data)).save(Identity(1, "member", 1, "d", CLUSTER, 0))
    return data


def force(directory: Path, members: str = ALONE, node: int = 1, dry_run: bool = False, yes: bool = True) -> int:
    return run(load({"data_dir": str(directory)}, {}, None), node, members, dry_run, yes)


def state(directory: Path) -> tuple[str, list[int]]:
    """(cluster id, voters of `__meta`)"""
    identity = IdentityStore(RealFileSystem(), str(directory)).load()
    store = WalStore.open(RealFileSystem(), str(directory), SMALL)
    voters = sorted(decode(store.groups[META_GROUP].configurations[-1][1]).voters)
    store.close()
    assert identity is not None
    return identity.cluster_id, voters


UNCHANGED = (CLUSTER, [1, 2, 3])


def test_the_node_continues_alone_in_a_cluster_with_a_new_id(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert force(directory, dry_run=True) == Exit.OK
    shown = capsys.readouterr().out
    assert "some may be missing" in shown and "Nodes 2, 3 are removed" in shown and "nothing was changed" in shown
    assert state(directory) == UNCHANGED
    assert force(directory) == Exit.OK
    assert state(directory) == (CLUSTER[:-1] + "c", [1])


@pytest.mark.parametrize(
    ("members", "why"),
    [
        ("[1]", "must look like"),
        ('{"voters":[1],"leaders":[1]}', "must look like"),
        ('{"voters":[]}', "node 1 is not among the voters"),
        ('{"voters":[2]}', "node 1 is not among the voters"),
        ('{"voters":[1,7]}', r"names \[7\], but the cluster has only the nodes \[1, 2, 3\]"),
        ('{"voters":[1,2]}', r"also names \[2\], but only one node can continue"),
        ('{"voters":[1],"learners":[1]}', "only one node can continue"),
    ],
)
def test_members_that_make_no_sense_are_refused(directory: Path, members: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        force(directory, members)
    assert state(directory) == UNCHANGED


def test_it_needs_a_stopped_node_with_data(directory: Path) -> None:
    with pytest.raises(StartError, match="belongs to node 1, not to node 2"):
        force(directory, node=2)
    with pytest.raises(StartError, match="does not belong to a member of a cluster"):
        force(directory.parent / "empty")
    running = WalStore.open(RealFileSystem(), str(directory), SMALL)
    with pytest.raises(StartError, match="is in use by another process"):
        force(directory, dry_run=True)
    running.close()


def test_it_is_refused_while_another_node_answers(directory: Path, other: socket.socket) -> None:
    other.listen()
    with pytest.raises(StartError, match="node 2 answers at"):
        force(directory)
    assert state(directory) == UNCHANGED


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_it_asks_for_confirmation(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("1\n"))
    with pytest.raises(StartError, match="add --yes"):
        force(directory, yes=False)
    monkeypatch.setattr("sys.stdin", Terminal("no\n"))
    assert force(directory, yes=False) == Exit.UNEXPECTED
    assert state(directory) == UNCHANGED
    monkeypatch.setattr("sys.stdin", Terminal("1\n"))
    assert force(directory, yes=False) == Exit.OK
    assert state(directory)[1] == [1]
