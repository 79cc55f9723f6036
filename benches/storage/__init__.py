"""Size, memory, scans and writes of columnar tables."""
