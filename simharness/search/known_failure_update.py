"""Turns the scenario of a known failure into an example of the current test (ruling V22).

A failure counts only if the test can still produce it, but a strategy cannot tell whether it contains a value. So we draw again
from the saved choices, as Hypothesis' database does. That alone would lose the bug whenever an edit shifts the choices, as a new
parameter or a wider range does. So we first look for the saved value among similar choices.
"""

import tomllib
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Final, TypeVar

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import decode_choices, draw_from, draw_seeded
from simharness.search.shrink.origin import Choices, Provenance
from simharness.simulator.process_formats.program_events import PROGRAM_KIND
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import SimharnessError

_T = TypeVar("_T")

_MAX_EDITS: Final = 1_000
_SAMPLES: Final = 200
_SMALL_CHOICES: Final = range(8)


class OutdatedError(SimharnessError):
    """The current test has no example that corresponds to a saved scenario."""


def redrawn(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[_T]:
    """Yield the value of some choices, then those of similar choices, then a fixed sample."""
    places = range(len(choices) + 1)
    edits = chain(
        (choices[index:] for index in places),
        (choices[:index] + choices[index + 1 :] for index in places),
        (
            (*choices[:kept], value, *choices[rest:])
            for value in _SMALL_CHOICES
            for index in places
            for kept, rest in ((0, index), (index, index), (index, index + 1))
        ),
    )
    for edited in islice(edits, _MAX_EDITS):
        for value, used in draw_from(strategy, edited):
            yield value
            if not used:  # it has no other value
                return
    for seed in range(_SAMPLES):
        sample = None
        with suppress(Exception):  # the search reports an error of a strategy
            sample = draw_seeded(lambda draws: draws(strategy), str(seed))
        if sample is not None:
            yield sample


def nearest(scenarios: st.SearchStrategy[Scenario], choices: Choices) -> Scenario:
    """Return the first scenario of `redrawn`.

    Raises:
        OutdatedError: If there is none.
    """
    for scenario in redrawn(scenarios, choices):
        return scenario
    raise OutdatedError("the strategies of the test reject it")


def choices_of(provenance: Provenance | None) -> Choices:
    """Return the saved choices; none if they are missing or damaged."""
    return () if provenance is None else decode_choices(provenance.choices) or ()


def read_saved(text: str) -> Scenario:
    """Read a saved file without validating it. Its paths may be relative to another directory, and its programs may be gone.

    Raises:
        OutdatedError: If it is not a scenario of this version.
    """
    try:
        tables = tomllib.loads(text)  # the file is brief: it omits the default link, and may share one `[program]`
        saved = read_resolved(text if "default_link" in tables else f'{text}\n[default_link]\noccupancy = "wire"')
    except ValueError as error:
        raise OutdatedError(str(error)) from None
    peers = [replace(peer, kind_config=tables.get(PROGRAM_KIND, peer.kind_config)) for peer in saved.peers]
    return replace(saved, peers=tuple(peers))
