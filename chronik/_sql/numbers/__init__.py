"""Keeps DuckDB from rounding where a query brings numbers of different types together."""
