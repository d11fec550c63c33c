"""Read and write runs in the format of the real SWIM deployment, "production" (specification §9.5).

In production, a *collector* packs the event records and snapshots of all nodes into an *archive*.
simharness stores its own runs as *bundles*. `open_run.open_capture` opens either as a `Capture`, so
that the same tools can analyse both, and `export.export` converts a bundle into an archive.
"""
