"""Constant deletions cause few checkpoints; single ones do not wait."""

from wal.logs.checkpoint_draft import DELETED_BURST, DELETED_EVERY_MS, Checkpoints


def wanted(checkpoints: Checkpoints, times_ms: range) -> int:
    count = 0
    for now_ms in times_ms:
        checkpoints.want_for_deleted(now_ms)
        count += checkpoints.wanted
        checkpoints.wanted = False
    return count


def test_checkpoints_for_deletions_keep_a_distance_after_a_burst():
    checkpoints = Checkpoints({}, {}, 1)
    assert wanted(checkpoints, range(100)) == DELETED_BURST
    assert wanted(checkpoints, range(100, 10 * DELETED_EVERY_MS + 1, 100)) == 10
    assert wanted(checkpoints, range(1_000_000, 1_000_100)) == DELETED_BURST
