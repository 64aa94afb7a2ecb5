"""The logs of a backup are cut before its metadata, so they can be in an earlier step of a promotion or a revert."""

from contextlib import closing
from dataclasses import replace

import pytest

from broker.metadata.mirrors import TopicOrigin
from broker.partition.copy_state import NOT_COPIED, PROMOTED, SEALED, CopyState
from broker.partition.state import encode_command
from tests.support.backups import World
from tests.support.restored import restored
from wal.entry import EntryKind

pytestmark = pytest.mark.area("backup")

COPY = CopyState(epoch=7, complete_ms=1)


@pytest.mark.parametrize(
    ("origin", "saved", "expected"),
    [
        (None, CopyState(PROMOTED, closings=1), CopyState(PROMOTED)),
        (None, CopyState(closings=3), NOT_COPIED),
        (None, CopyState(SEALED), CopyState(PROMOTED)),
        (None, COPY, CopyState(PROMOTED)),
        (TopicOrigin("old", b"", closed=True), CopyState(PROMOTED, closings=1), CopyState(PROMOTED)),
        (TopicOrigin("old", b"id"), COPY, COPY),
    ],
)
def test_the_metadata_decides_whether_a_restored_partition_is_open(origin, saved, expected):
    with closing(World(1)) as world:
        (group,) = world.groups
        world.image = replace(world.image, topics={"t": replace(world.image.topics["t"], origin=origin)})
        world.produce(group, b"first")
        world.append(group, EntryKind.COMMAND, encode_command(saved))
        world.save()
        found = restored(world.archive)
        assert (found.copies[group], found.image.topics["t"].origin, found.records) == (expected, origin, world.model)
