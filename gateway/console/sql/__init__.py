"""The SQL page. `running` starts a process for each query, in which `child` runs; only that module may import DuckDB or pyarrow."""
