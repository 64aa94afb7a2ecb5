"""Reports and messages name a cluster by the id that `chronik status` shows."""

from types import SimpleNamespace

import pytest

from broker.backup.restore.nodes.report import REPORT_FILE, heading, other_origin
from broker.metadata.operations.operations import foreign_cluster_text
from raft.core.cluster_id import new_cluster_id, next_recovery, shown_id

NEW = new_cluster_id(b"\xfb\xff" * 8)
OTHER = new_cluster_id(b"\x01" * 16)
OLD = bytes(range(16))


@pytest.mark.parametrize("restored", [NEW, OLD], ids=["new", "of 0.6.0"])
def test_the_report_of_a_restore_shows_the_id_and_is_recognized_by_it(tmp_path, restored):
    wanted = SimpleNamespace(url="file:///backups", at="")
    text = heading(wanted, restored.hex(), 7)
    assert f"has become cluster {shown_id(restored.hex())}." in text
    (tmp_path / REPORT_FILE).write_text(text)
    assert [other_origin(tmp_path, one.hex(), wanted) for one in (restored, next_recovery(restored), OTHER)] == ["", "", None]


def test_a_node_of_another_cluster_hears_both_ids_as_they_are_shown():
    text = foreign_cluster_text(1, NEW.hex(), OTHER.hex())
    assert shown_id(NEW.hex()) in text and shown_id(OTHER.hex()) in text
