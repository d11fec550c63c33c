"""The bundle on disk (§9): writer, reader, digests and the first difference between two bundles.

`events.ndjson` is sorted by (virtual time, run-wide record sequence). The snapshots of a host have the same order, numbered from 0
(ruling B1).
"""
