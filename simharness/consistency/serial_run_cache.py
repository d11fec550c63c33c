"""Cache the serial runs of a consistency check, because many trials are compared with the same runs.

This module decides where a cache is kept, and so how long it lasts:

- The shared cache has all serial runs of one search or command. It is attached to the source watch,
  so it never outlives the code that produced it.
- The recorded cache has only the serial runs that one trial has used. It is attached to the trial's
  recording, because the report may be written after the source watch has ended.

A worker process gets a copy of the shared cache with each job, and returns the runs that it has added.
"""

from typing import NamedTuple

from simharness.consistency.observation import Observation
from simharness.consistency.order import Order, Variation
from simharness.consistency.script import Pacing
from simharness.services.shared.service_table import ConsistencyTrial
from simharness.support.run_context.recording import current_recording
from simharness.support.run_context.source_watch import current_watch


class OverlapProbe(NamedTuple):
    """Names the run that tests whether a server answers another request during the request at `position`."""

    position: int


RunName = tuple[Order, Pacing] | OverlapProbe | ConsistencyTrial | None
"""What a run does:

- an order: these requests, one after the other
- a probe: see `trials.can_overlap`
- a trial: that trial, to find a saved fault again after an edit, or for `listed_holds.fails_cleanly`
- None: the whole test function
"""


class SerialRunKey(NamedTuple):
    """Everything that a serial run depends on, apart from the source files."""

    scenario_digest: bytes
    name: RunName
    variation: Variation


Observations = dict[SerialRunKey, Observation]


class SerialRunCache(Observations):
    """The observations of finished serial runs. It has its own class, because attachments are found by their class."""

    __repr__ = object.__repr__  # the observations are large


def shared_cache() -> SerialRunCache:
    """Return the cache of the current search or command. Without a source watch, return a new cache."""
    watch = current_watch()
    if watch is None:
        return SerialRunCache()
    return watch.attachments.get_or_create(SerialRunCache)


def recorded_cache() -> SerialRunCache:
    """Return the cache of the run that is being recorded or replayed. Without a recording, return a new cache."""
    recording = current_recording()
    if recording is None:
        return SerialRunCache()
    return recording.attachments.get_or_create(SerialRunCache)
