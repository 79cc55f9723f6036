"""Data and statements of the benchmark of short statements."""
