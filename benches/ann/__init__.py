"""The parts of bench_ann.py."""
