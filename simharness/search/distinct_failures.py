"""Deduplicate the failures of a search, and decide whether the search continues after a failure.

A search can see many failing examples, for instance with `--sim-keep-going` or an `xfail` marker.
Most repeat the same bug, so `Judge` reports only those that are distinct. It compares their
signatures (what failed, without times or drawn values) and their sites (the requests or lines of
code at which faults were injected). A kind of test can group its failures differently, with a
subclass in `Searchable.distinct_failures`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from simharness.search.failures import Failure
from simharness.search.session_options import Session


def is_expected(failure: Failure, session: Session) -> bool:
    """Tell whether the `xfail` marker of the running test names this failure."""
    return session.expects is not None and session.expects(failure)


def goes_on_after(failure: Failure, session: Session) -> bool:
    """Return whether the search continues. An expected failure must not hide unexpected failures."""
    return session.options.keep_going or is_expected(failure, session)


def deciding_failure(failures: Iterable[Failure], session: Session) -> Failure | None:
    """Return the failure that a test ends with: the first that is not expected, or else the first."""
    return min(failures, key=lambda failure: is_expected(failure, session), default=None)


@dataclass(frozen=True)
class DistinctFailures:
    """A view of `SearchResult.failures` for the search called `name`. Numbers start at 1, without gaps."""

    session: Session
    name: str

    @property
    def by_number(self) -> dict[int, Failure]:
        """The distinct failures so far."""
        return self.session.stats(self.name).failures

    @property
    def next_number(self) -> int:
        """The number of the next distinct failure."""
        return len(self.by_number) + 1

    def store(self, failure: Failure) -> None:
        """Add a failure, or update the stored failure with the same number."""
        self.by_number[failure.discovery.number] = failure

    def with_signature_of(self, failure: Failure) -> list[Failure]:
        """Return the earlier failures that have the same signature as `failure`."""
        return [earlier for earlier in self._found_before(failure) if earlier.has_signature_of(failure)]

    def repeated_by(self, failure: Failure) -> Failure | None:
        """Return the earlier failure that `failure` duplicates, or None if it is distinct."""
        for earlier in self.with_signature_of(failure):
            # One `assert` can fail with several messages, and a marker may expect only one of them.
            if not self._are_equally_expected(earlier, failure):
                continue
            # Only `--sim-keep-going` reports the same signature again for other sites.
            if not self.session.options.keep_going:
                return earlier
            # A duplicate may have additional faults, because it has not been shrunk yet.
            if all(site in failure.sites for site in earlier.sites):
                return earlier
        return None

    def examined(self, failure: Failure) -> Failure:
        """Add to a new failure what `repeated_by` needs to know. By default that is nothing."""
        return failure

    def count(self, failure: Failure, number: int) -> bool:
        """Count an examined failure as an occurrence of a distinct failure. Return whether a fix of that one may miss it."""
        del failure, number
        return False

    def forget_occurrences(self, number: int) -> None:
        """Undo `count`."""

    def _are_equally_expected(self, one: Failure, other: Failure) -> bool:
        return is_expected(one, self.session) == is_expected(other, self.session)

    def _found_before(self, failure: Failure) -> list[Failure]:
        return [other for other in self.by_number.values() if other.discovery.number < failure.discovery.number]
