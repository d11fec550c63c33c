"""The clients that `tests.benchmarks.server_clusters` runs."""
