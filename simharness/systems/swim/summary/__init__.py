"""Summarise a SWIM run in the same files as the real deployment's post-processor (specification §9.5).

`write_summary.render` writes `summary.md`, `reachability.tsv` and `timeline-*.tsv`. It reads a
`Capture`, so it works alike on simulated runs, live runs and production archives.
"""
