"""Helpers for adapting the saved scenario of a known failure to a test that may have been edited.

The modules of the same name in `stateful/` and `services/` use them. A saved failure counts only
if the test can still generate it, but a Hypothesis strategy cannot be asked whether it contains a
value. So we draw again from the saved choices: the random decisions that produced the value.

An edit such as a new parameter or a wider range shifts those choices, and would lose the bug.
`redrawn` therefore also tries similar choices, among which the caller looks for the saved value.
"""

import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final, TypeVar

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import decode_choices, draw_from, draw_seeded
from simharness.search.shrink.origin import Choices, Provenance
from simharness.simulator.plugins.external_peers import external_kind
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import SimharnessError
from simharness.support.secret_lookup import revealed

_T = TypeVar("_T")

_MAX_EDITS: Final = 1_000
_SAMPLES: Final = 200
_SMALL_CHOICES: Final = range(8)


class OutdatedError(SimharnessError):
    """The current test has no example that corresponds to a saved scenario."""


def redrawn(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[_T]:
    """Yield the value that `choices` produce, then the values of similar choices, then a fixed sample."""
    for edited in islice(_similar_choices(choices), _MAX_EDITS):
        for value, used_choices in draw_from(strategy, edited):
            yield value
            if not used_choices:  # the strategy is a constant
                return
    for seed in range(_SAMPLES):
        sample = None
        with suppress(Exception):  # if the strategy is broken, the main search will report it
            sample = draw_seeded(lambda draws: draws(strategy), str(seed))
        if sample is not None:
            yield sample


def _similar_choices(choices: Choices) -> Iterator[Choices]:
    """Yield `choices` unchanged, then variants for a strategy that has lost, gained or changed a draw."""
    positions = range(len(choices) + 1)
    for index in positions:
        yield choices[index:]  # drop a prefix
    for index in positions:
        yield choices[:index] + choices[index + 1 :]  # drop one choice
    for value in _SMALL_CHOICES:
        for index in positions:
            yield (value, *choices[index:])  # replace a prefix
            yield (*choices[:index], value, *choices[index:])  # insert one choice
            yield (*choices[:index], value, *choices[index + 1 :])  # replace one choice


def nearest(scenarios: st.SearchStrategy[Scenario], choices: Choices) -> Scenario:
    """Return the first scenario of `redrawn`.

    Raises:
        OutdatedError: If there is none.
    """
    for scenario in redrawn(scenarios, choices):
        return scenario
    raise OutdatedError("the strategies of the test reject it")


def choices_of(provenance: Provenance | None) -> Choices:
    """Return the saved choices, or an empty tuple if they are missing or damaged."""
    if provenance is None:
        return ()
    return decode_choices(provenance.choices) or ()


def read_saved(text: str) -> Scenario:
    """Read a saved file without validating it. Its paths may be relative to another directory, and its programs may be gone.

    Raises:
        OutdatedError: If it is not a scenario of this version.
    """
    try:
        tables = revealed(tomllib.loads(text))
        # The file was saved in brief form, which omits a default link, and may give all peers
        # one shared table of their host kind.
        if "default_link" not in tables:
            text += '\n[default_link]\noccupancy = "wire"'
        saved = read_resolved(text)
    except ValueError as error:
        raise OutdatedError(str(error)) from None
    peers = [replace(peer, kind_config=_shared_config(tables, peer)) for peer in saved.peers]
    return replace(saved, peers=tuple(peers))


def _shared_config(tables: Mapping[str, Any], peer: PeerDecl) -> dict[str, Any]:
    kind = external_kind(peer.kind)
    config: dict[str, Any] = tables.get(kind.table, peer.kind_config) if kind and kind.table else peer.kind_config
    return config
