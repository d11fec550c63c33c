"""The options and results of one test session. The pytest plugin sets it, and `current` returns it."""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from simharness.model.rng import siphash
from simharness.overrides import Overrides
from simharness.properties.profiles import DEV, Profile
from simharness.registry import KINDS

ROOT: Final = ".simharness"
"""The output directory of a session, relative to the working directory of pytest."""


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The session's settings; each has a command-line option of the same name."""

    profile: Profile = DEV
    twice: bool = False
    """Run every example twice and compare the digests."""
    coverage: bool = False
    overrides: Overrides = Overrides()
    """`--bug` and `--sim-option`."""
    seed: int | str | None = None
    """The Hypothesis seed of every machine; None lets Hypothesis choose."""
    artefacts: str = ROOT
    """The output directory, as messages show it."""
    directory: str = "."
    """The directory that `artefacts` is relative to."""

    def words(self) -> list[str]:
        """Return the command-line options that reproduce the same examples."""
        words = [] if self.seed is None else [f"--hypothesis-seed={self.seed}"]
        words.append(f"--sim-profile={self.profile.name}")
        if self.twice:
            words.append("--sim-check-determinism")
        return words + self.overrides.words("--sim-option")


class PropertyStats:
    """The results of one property: examples, verdicts, counters, and the latest failure of each kind."""

    def __init__(self) -> None:
        self.examples = 0
        self.reruns = 0
        self.diverged = False
        """Whether two runs of one example differed. After that every example runs twice."""
        self.outcomes: Counter[str] = Counter()
        self.counters: Counter[str] = Counter()
        self.goals: dict[str, bool] = {}
        """What the examples had to reach, and whether one has; see `vacuity`."""
        self.rows: list[bytes] = []
        self.bounded: dict[str, tuple[tuple[str, ...], bool]] = {}
        """Event kinds that a Pass has limited, each with the kinds that hosts declare and whether that list is complete."""
        self.failures: dict[str, Any] = {}
        """The last `Failure` of each failure kind, after shrinking."""
        self.shrunk: dict[str, Any] = {}
        """The shrunk `Failure` of each failing scenario file. Hypothesis runs a failing example again to report it."""
        self.virtual_ns = 0
        """The virtual time of all examples."""
        self.largest: tuple[int, Any] = 0, None
        """The most records of one example, and its `Scenario`."""
        self.left_out = ""
        """Why no example was compared between processes, if that is so."""


class Observer:
    """Is notified of the progress of a property. This one does nothing."""

    def searching(self, name: str, budget: int, ledger: PropertyStats) -> None:
        """Handle the end of one example."""

    def failed(self, failure: Any) -> None:
        """Handle the first failing example, before it shrinks."""

    def shrinking(self, failure: Any, percent: int) -> None:
        """Handle one run of a shrink: the smallest failure so far, and how much of the limit is used."""

    def interrupted(self, failure: Any) -> None:
        """Handle Ctrl-C during a shrink."""


class Session:
    """One session: its options, the host kinds it knows, and a ledger for each property."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.kinds = KINDS
        self.observer = Observer()
        self.test_id = ""
        """Node id of the running test, if pytest runs it."""
        self._ledgers: dict[str, dict[str, PropertyStats]] = {}

    def ledger(self, name: str) -> PropertyStats:
        """Return the ledger of a property in the running test."""
        return self._ledgers.setdefault(self.test_id, {}).setdefault(name, PropertyStats())

    def open_ledgers(self) -> dict[str, PropertyStats]:
        """Return the ledgers of the running test, by property name."""
        return self._ledgers.get(self.test_id, {})

    def close_test(self) -> dict[str, PropertyStats]:
        """Remove and return the ledgers of the running test, by property name."""
        return self._ledgers.pop(self.test_id, {})

    @property
    def root(self) -> str:
        """The output directory."""
        place = self.options.artefacts
        return place if place.startswith("/") else f"{self.options.directory}/{place}"


def short(test_id: str) -> str:
    """Return six hex digits that identify a test."""
    return f"{siphash(test_id.encode()) & 0xFFFFFF:06x}"


_CURRENT: Final[ContextVar[Session]] = ContextVar("simharness_session")


def current() -> Session:
    """Return the current session. If there is none, start one with default options."""
    session = _CURRENT.get(None)
    if session is None:
        session = Session(Options())
        _CURRENT.set(session)
    return session


def start(session: Session) -> None:
    """Make `session` the current one."""
    _CURRENT.set(session)


@contextmanager
def using(options: Options) -> Iterator[Session]:
    """Run a block in a separate session, so that its results do not reach the outer session."""
    token = _CURRENT.set(Session(options))
    try:
        yield _CURRENT.get()
    finally:
        _CURRENT.reset(token)


def with_session_options(kind: str, raw: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a raw `kind_config` with the session's bugs and options in it; for the loader's `reconfigure` too."""
    return current().options.overrides.reconfigure(kind, raw)
