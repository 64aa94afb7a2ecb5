"""Cluster ids before and after forced recoveries."""

from __future__ import annotations

from base64 import urlsafe_b64decode

from raft.core.cluster_id import is_recovery_of, new_cluster_id, next_recovery, shown_id

FIRST = b"twelve-bytes" + b"\xff\xff\xff\xfe"


def test_each_recovery_is_newer_than_all_before() -> None:
    ids = [FIRST]
    for _ in range(3):
        ids.append(next_recovery(ids[-1]))
    for older, one in enumerate(ids):
        for newer, other in enumerate(ids):
            assert is_recovery_of(other, one) == (newer > older)


def test_other_clusters_and_nodes_without_a_cluster_are_no_recoveries() -> None:
    assert not is_recovery_of(b"eleven-bytes" + b"\xff\xff\xff\xff", FIRST)
    assert not is_recovery_of(FIRST, b"")
    assert not is_recovery_of(b"", b"")


def test_a_new_id_is_shown_in_the_form_of_kafka_also_after_a_recovery():
    """Java's `Uuid.fromString` wants 16 bytes in URL-safe base64. Kafka's tools take an id that begins with "-" for a flag."""
    made = new_cluster_id(b"\xfb" * 16)
    for one in (made, next_recovery(made)):
        shown = shown_id(one.hex())
        assert len(shown) == 22 and not shown.startswith("-") and urlsafe_b64decode(shown + "==") == one
    assert new_cluster_id(b"\xfc" * 16) != made


def test_an_older_id_is_shown_as_before():
    assert [shown_id(stored) for stored in ("ba1da05c7a4b29630de38f508304c980", "")] == ["ba1da05c7a4b29630de38f508304c980", ""]
