"""SQL and Arrow batches over topics. `engine.py` runs queries, and gets all its data from a `source.Source`.

The way of a record: `reading` fetches it, `records` unpacks it, `decoding` applies its schema, and `columns` makes it a row of a `table`.
`api` and the sources import neither DuckDB nor pyarrow, and nodes import nothing of this package.
"""
