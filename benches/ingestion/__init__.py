"""Pipelines, Parquet and mirrors."""
