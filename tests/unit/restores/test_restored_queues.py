"""The state of queues is read from a chain, from its last piece back to a whole state."""

from random import Random

import msgspec
import pytest
from crc32c import crc32c

from broker.backup.archive import Chain, Piece, Start
from broker.backup.saved.positions import share_groups
from broker.partition.runs import Run
from broker.partition.shares import Change, ShareCommand, ShareLog, encode_share_command
from broker.partition.state import StateEncoder, empty_state
from tests.support.backups import MemoryBucket
from wal.api import StartState
from wal.entry import EntryKind

pytestmark = pytest.mark.area("jobs")


def plain(groups):
    return {name: (one.end_offset, list(one.runs)) for name, one in groups.items()}


@pytest.mark.parametrize("seed", range(30))
def test_it_is_that_of_a_replica_that_has_applied_all_commands(seed):
    random, bucket, log = Random(seed), MemoryBucket(), ShareLog()

    def next_command():
        number, whole = log.number + 1, random.random() < 0.1
        delayed = Run(number, number + 1, deliveries=random.randrange(3), due_ms=random.choice((0, 5_000)))
        command = ShareCommand(number, whole, [], {random.choice("ab"): Change(number + 1, [delayed], [random.randrange(number)])})
        log.apply(command)
        return command

    def piece(value):
        data, name = msgspec.msgpack.encode(value), f"data/{log.number}"
        bucket.objects[name] = data
        return Piece(name, 0, len(data), crc32c(data), log.number, 0)

    for _ in range(random.randrange(5)):
        next_command()
    start = piece(Start(StartState(log.number, 1, 0, b"", StateEncoder().encode(empty_state()._replace(shares=log.capture())))))
    pieces, needed = [], 1
    for _ in range(random.randrange(5)):
        commands = [next_command() for _ in range(3)]
        pieces.append(piece([(1, one.number, EntryKind.COMMAND, 0, 0, encode_share_command(one)) for one in commands]))
        needed = 1 if any(one.whole for one in commands) else needed + 1

    assert plain(share_groups(Chain(log.number, 1, start, tuple(pieces)), bucket)) == plain(log.groups)
    assert bucket.requests == needed
