"""Analytical queries, relative to DuckDB and heaps."""
