"""Virtual clock, scheduling queue, dispatch and actions (§4). It is independent of host kinds and systems."""
