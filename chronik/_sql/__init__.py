"""SQL and Arrow batches over topics. `engine.py` runs queries, and gets all its data from a `source.Source`.

Only `errors`, `source`, `kafka_source`, `connecting` and `extra` can be imported without DuckDB and pyarrow. Nodes import nothing of this package.
"""
