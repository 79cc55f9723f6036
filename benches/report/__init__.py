"""One run of the benchmarks, and the documents that are generated from it."""
