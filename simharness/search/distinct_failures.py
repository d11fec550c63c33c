"""The distinct failures of one search, and whether the search continues after each (ruling V28)."""

from collections.abc import Iterable
from dataclasses import dataclass

from simharness.search.failure_text import failure_error
from simharness.search.failures import Failure
from simharness.search.session_options import Session


def is_expected(failure: Failure, session: Session) -> bool:
    """Tell whether the `xfail` marker of the running test names this failure."""
    return session.expects is not None and session.expects(failure_error(failure, session))


def goes_on_after(failure: Failure, session: Session) -> bool:
    """Tell whether a search continues after a failure. An expected one must not hide the others."""
    return session.options.keep_going or is_expected(failure, session)


def deciding_failure(failures: Iterable[Failure], session: Session) -> Failure | None:
    """Return the failure that a test ends with: the first that is not expected, or else the first."""
    return min(failures, key=lambda failure: is_expected(failure, session), default=None)


@dataclass(frozen=True)
class DistinctFailures:
    """The failures of the running search of a property. They are stored in its statistics."""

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
        """Add a failure, or replace the one that has its number."""
        self.by_number[failure.discovery.number] = failure

    def with_signature_of(self, failure: Failure) -> list[Failure]:
        """Return the earlier failures that have the signature of this one."""
        earlier = [other for other in self.by_number.values() if other.discovery.number < failure.discovery.number]
        return [other for other in earlier if other.has_signature_of(failure)]

    def repeated_by(self, failure: Failure) -> Failure | None:
        """Return the earlier failure that this one repeats; None if it is distinct.

        A repeat has the same signature, and a fault at each site of the earlier one. It may have more faults, because only the
        earlier one was shrunk.
        """
        if (found := failure.inconsistency) is not None:  # it is distinct only with a new table or column
            reports = {
                difference: other
                for other in self.by_number.values()
                if other.discovery.number < failure.discovery.number and other.inconsistency
                for difference in other.inconsistency.differences
            }
            return reports[found.differences[0]] if all(map(reports.get, found.differences)) else None
        session, earlier = self.session, self.with_signature_of(failure)
        # One `assert` can fail with several messages, and a marker may expect only one of them.
        alike = [other for other in earlier if is_expected(other, session) == is_expected(failure, session)]
        same_sites = [other for other in alike if all(site in failure.sites for site in other.sites)]
        # Only `--sim-keep-going` asks for the further sites of a signature.
        return next(iter(same_sites if session.options.keep_going else alike), None)
