"""A reader of Delta tables without deltalake. It replays the log as the protocol says, and DuckDB reads the files."""

import json
import tempfile
from pathlib import Path
from urllib.parse import unquote

import duckdb
import obstore
import pyarrow as pa
import pyarrow.parquet


def fetch(store, path):
    return bytes(obstore.get(store, path).bytes())


def live_files(store):
    """From the newest checkpoint and the commits after it, which must have no hole."""
    names = sorted(one["path"].rpartition("/")[2] for page in obstore.list(store, "_delta_log") for one in page)
    checkpoints = [name for name in names if name.endswith(".checkpoint.parquet")]
    start = int(checkpoints[-1][:20]) if checkpoints else -1
    actions = pyarrow.parquet.read_table(pa.BufferReader(fetch(store, f"_delta_log/{checkpoints[-1]}"))).to_pylist() if checkpoints else []
    versions = [int(name[:20]) for name in names if name[20:] == ".json" and int(name[:20]) > start]
    assert versions == list(range(start + 1, start + 1 + len(versions)))
    for version in versions:
        actions += map(json.loads, fetch(store, f"_delta_log/{version:020}.json").splitlines())
    files = set()
    for action in actions:
        if action.get("add"):
            files.add(unquote(action["add"]["path"]))
        if action.get("remove"):
            files.discard(unquote(action["remove"]["path"]))
    return sorted(files)


def read_rows(store):
    with tempfile.TemporaryDirectory() as folder, duckdb.connect() as connection:
        for number, path in enumerate(live_files(store)):
            Path(folder, f"{number}.parquet").write_bytes(fetch(store, path))
        has_files = any(Path(folder).iterdir())
        return connection.read_parquet(f"{folder}/*.parquet", union_by_name=True).to_arrow_table().to_pylist() if has_files else []
