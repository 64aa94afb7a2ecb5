"""`chronik remove-lost-node` on the files of a stopped node."""

from __future__ import annotations

from pathlib import Path

import pytest

from broker.metadata.joining.identity import Identity, IdentityStore
from cli.config import load
from cli.exits import Exit, StartError
from cli.lost_node import run
from raft.core.membership import decode, encode, simple
from tests.unit.wal.helpers import SMALL
from wal.entry import META_GROUP, META_TOPIC, group_id
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore

GROUP = group_id(b"t" * 16, 0)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Data directory of node 1, in a cluster of nodes 1 and 2."""
    data = tmp_path / "data"
    store = WalStore.open(RealFileSystem(), str(data), SMALL)
    store.create_group(META_GROUP, META_TOPIC, encode(simple([1, 2])))
    store.create_group(GROUP, "orders", encode(simple([1, 2, 3])))
    while (job := store.next_flush()) is not None:
        job.run()
        job.complete()
    store.close()
    IdentityStore(RealFileSystem(), str(data)).save(Identity(1, "member", 1, "d", "c", 0))
    return data


def remove(directory: Path, lost: int) -> int:
    return run(load({"data_dir": str(directory)}, {}, None), lost)


def test_remove_lost_node_prints_the_result_for_each_group(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert remove(directory, 2) == Exit.OK
    assert sorted(capsys.readouterr().out.splitlines()) == [
        "__meta-0: continues with node 1 alone",
        "orders-0: unchanged: it has the voters [1, 2, 3] and works while a majority of them is running",
    ]
    store = WalStore.open(RealFileSystem(), str(directory), SMALL)
    assert decode(store.groups[META_GROUP].configurations[-1][1]) == simple([1])
    store.close()
    assert remove(directory, 9) == Exit.OK
    assert capsys.readouterr().out == "no group of this node has a replica on node 9\n"


def test_remove_lost_node_needs_a_stopped_node_with_data(directory: Path) -> None:
    with pytest.raises(StartError, match="belongs to node 1 itself"):
        remove(directory, 1)
    with pytest.raises(StartError, match="does not belong to a member of a cluster"):
        remove(directory.parent / "empty", 2)
    running = WalStore.open(RealFileSystem(), str(directory), SMALL)
    with pytest.raises(StartError, match="is in use by another process"):
        remove(directory, 2)
    running.close()
