"""The list of kept backups, and the choice of one by its time."""

from datetime import datetime

import pytest

from broker.backup.archive import LABELS, BackupError, Damaged, Manifest, OwnedArchive, manifest_name, moment
from chronik._values.moment import read_moment_ms
from tests.support.buckets import MemoryBucket


def publish(archive, number, time_ms):
    archive.publish(Manifest(number, "origin", "history", time_ms, 1, b"", {}))


def drop_labels(archive):
    archive.bucket.delete([one.name for one in archive.bucket.list(LABELS)])


@pytest.fixture
def archive():
    archive = OwnedArchive(MemoryBucket())
    for number in (1, 2, 3):
        publish(archive, number, 1000 * number)
    return archive


def test_the_list_takes_two_requests_and_is_the_same_without_labels(archive):
    before = archive.bucket.requests
    found = archive.backups()
    assert [(one.number, one.time_ms) for one in found] == [(1, 1000), (2, 2000), (3, 3000)]
    assert archive.bucket.requests == before + 2
    drop_labels(archive)
    assert archive.backups() == found


def test_a_time_selects_the_newest_backup_at_or_before_it(archive):
    assert [archive.at(time_ms).number for time_ms in (1000, 1999, 2000, 1 << 62)] == [1, 1, 2, 3]
    for time_ms in (999, -(1 << 62)):
        with pytest.raises(BackupError, match=r"the oldest is of 1970-01-01 00:00:01\.000 UTC, and the newest of 1970-01-01 00:00:03"):
            archive.at(time_ms)
    with pytest.raises(BackupError, match="there is no backup;"):
        OwnedArchive(MemoryBucket()).at(5)


def test_the_printed_time_of_a_backup_selects_that_backup(archive):
    publish(archive, 4, 4382)
    assert archive.at(read_moment_ms(moment(4382), datetime.now())).number == 4


@pytest.mark.parametrize("labelled", [True, False])
def test_no_older_backup_takes_the_place_of_a_damaged_one(archive, labelled):
    archive.bucket.objects[manifest_name(2)] = b"damaged"
    if not labelled:
        drop_labels(archive)
    with pytest.raises(Damaged, match=manifest_name(2)):
        archive.at(2500)
    assert [archive.at(time_ms).number for time_ms in (1000, 3000)] == [1, 3]


def test_labels_of_deleted_manifests_and_foreign_names_do_not_count(archive):
    archive.bucket.delete([manifest_name(1), manifest_name(3)])
    archive.bucket.objects[f"{LABELS}000000000002-notes.txt"] = b""
    publish(archive, 3, 9000)
    assert [(one.number, one.time_ms) for one in archive.backups()] == [(2, 2000), (3, 9000)]
