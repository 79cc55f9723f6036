"""Data and queries of the application benchmarks."""
