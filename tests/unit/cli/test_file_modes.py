"""Data that an earlier version has left readable by everybody."""

from broker.config import single_node
from cli.file_modes import restrict_existing_files


def test_the_files_of_the_node_are_closed_and_no_others(tmp_path):
    own, others = [tmp_path / name for name in ("wal", "journal", "snapshots", "quarantine", "trash")], [tmp_path, tmp_path / "photos"]
    for path in (*own, *others):
        path.mkdir(exist_ok=True)
        path.chmod(0o755)
    checkpoint = tmp_path / "checkpoint_0000000007"
    checkpoint.touch()
    checkpoint.chmod(0o644)
    assert list(restrict_existing_files(single_node(tmp_path))) == []
    assert [{path.stat().st_mode & 0o777 for path in paths} for paths in (own, [checkpoint], others)] == [{0o750}, {0o640}, {0o755}]
