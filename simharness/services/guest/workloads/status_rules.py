"""Judge the statuses of the members.

A *poll* is an `Operation` whose result is one `Status`. Most rules hold at all times, and judge each poll as it
arrives. Two hold only *in the end*, when the faults are over and the members have had time to recover.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from simharness.simulator.checks.histories.operations import Operation


class Rule(StrEnum):
    """The built-in rules. The value is the name in the summary of a search."""

    TERM = "no term falls"
    INDEX = "no index falls"
    REVISION = "no revision falls"
    ONE_LEADER = "one leader per term"
    EQUAL_DATA = "equal data at an equal index"
    SAME_LEADER = "one leader in the end"
    CAUGHT_UP = "all catch up"


_RISING_FIELDS: Final = {"term": Rule.TERM, "index": Rule.INDEX, "revision": Rule.REVISION}


class Violation(NamedTuple):
    """A broken rule, with the polls that show it."""

    rule: Rule
    note: str
    polls: Sequence[Operation]


class StatusRules:
    """Remembers what it needs of the polls so far. Pass each member's polls to `add` in their order.

    Args:
        may_fall: Takes a field, and two polls of one member between which it has fallen. Tells whether a fault excuses that.
        has_one_member: Whether a member's data can be compared only with its own.
    """

    def __init__(self, may_fall: Callable[[str, Operation, Operation], bool], *, has_one_member: bool = False) -> None:
        self._may_fall = may_fall
        self._has_one_member = has_one_member
        self.judged: set[Rule] = set()
        """The rules that have had something to compare."""
        self._latest_with: dict[tuple[str | None, str, str], Operation] = {}
        """For each member, group and field, the latest poll that has the field."""
        self._leaders: dict[tuple[str, int], Operation] = {}
        """The first claim of each group and term."""
        self._digests: dict[tuple[str, str, int], Operation] = {}
        """The first poll with a digest for each group and position."""
        self._fields: set[tuple[str, str]] = set()
        """Each group whose members report their roles, with the fields that they use."""

    def add(self, poll: Operation) -> Violation | None:
        """Compare a poll with the earlier ones, and return the first violation."""
        status = poll.result
        fields = [field for field in ("is_leader", "follows") if getattr(status, field) is not None]
        self._fields |= {(status.group, field) for field in fields}
        violations = [self._fall_of(field, poll) for field in _RISING_FIELDS]
        violations += [self._second_leader(poll), self._other_data(poll)]
        return next(filter(None, violations), None)

    def _fall_of(self, field: str, poll: Operation) -> Violation | None:
        value = getattr(poll.result, field)
        if value is None:
            return None
        key = (poll.member, poll.result.group, field)
        earlier = self._latest_with.get(key)
        self._latest_with[key] = poll
        if earlier is None:
            return None
        self.judged.add(_RISING_FIELDS[field])
        earlier_value = getattr(earlier.result, field)
        if value >= earlier_value or self._may_fall(field, earlier, poll):
            return None
        note = f"the {field} of {poll.member}{_in_group(poll)} falls from {earlier_value} to {value}"
        return Violation(_RISING_FIELDS[field], note, [earlier, poll])

    def _second_leader(self, poll: Operation) -> Violation | None:
        status = poll.result
        if not status.is_leader or status.term is None:
            return None
        self.judged.add(Rule.ONE_LEADER)
        first = self._leaders.setdefault((status.group, status.term), poll)
        if first.member == poll.member:
            return None
        note = f"term {status.term}{_in_group(poll)} has two leaders: {first.member} and {poll.member}"
        return Violation(Rule.ONE_LEADER, note, [first, poll])

    def _other_data(self, poll: Operation) -> Violation | None:
        status = poll.result
        if status.digest is None:
            return None
        field = "index" if status.revision is None else "revision"
        position = getattr(status, field)
        first = self._digests.setdefault((status.group, field, position), poll)
        if first.member != poll.member or (self._has_one_member and first is not poll):
            self.judged.add(Rule.EQUAL_DATA)
        if first.result.digest == status.digest:
            return None
        if first.member == poll.member:
            note = f"the data of {poll.member}{_in_group(poll)} changes at {field} {position}"
        else:
            note = f"{first.member} and {poll.member}{_in_group(poll)} have different data at {field} {position}"
        return Violation(Rule.EQUAL_DATA, note, [first, poll])

    def unsettled(self, latest: Sequence[Operation], targets: Sequence[Operation]) -> Violation | None:
        """Apply the rules of the end to each member's latest polls.

        `targets` are earlier polls of the end, whose positions all members must reach. A system may never stand still.
        """
        violations = [self.disagreement(latest), *self._lags(latest, targets)]
        if any(group in {poll.result.group for poll in latest} for group, _ in self._fields):
            self.judged.add(Rule.SAME_LEADER)
        return next(filter(None, violations), None)

    def disagreement(self, latest: Sequence[Operation]) -> Violation | None:
        """Return a violation unless each group has one leader, which all its members know."""
        members = {poll.member for poll in latest}
        for group, polls in _by_group(latest).items():
            if (group, "is_leader") in self._fields or (group, "follows") in self._fields:
                views = {poll.member: poll.member if poll.result.is_leader else poll.result.follows for poll in polls}
                leaders = set(filter(None, views.values()))
                is_denied = any(poll.member in leaders and poll.result.is_leader is False for poll in polls)
                is_denied |= any(leader in members and leader not in views for leader in leaders)
                is_unknown = (group, "follows") in self._fields and None in views.values()
                if len(leaders) != 1 or is_denied or is_unknown:
                    note = f"the members{_in_group(polls[0])} do not agree on a leader: "
                    return Violation(Rule.SAME_LEADER, note + ", ".join(map(_view_of, polls)), polls)
        return None

    def _lags(self, latest: Sequence[Operation], targets: Sequence[Operation]) -> Iterator[Violation]:
        for group, polls in _by_group(latest).items():
            for field in ("revision", "index"):
                earlier = [poll for poll in _with_field(targets, field) if poll.result.group == group]
                current = _with_field(polls, field)
                if not earlier or len({poll.member for poll in (*earlier, *current)}) == 1:
                    continue
                self.judged.add(Rule.CAUGHT_UP)
                ahead = max(earlier, key=lambda poll, field=field: getattr(poll.result, field))  # type: ignore[misc]  # a default binds the field
                target = getattr(ahead.result, field)
                for poll in current:
                    if (position := getattr(poll.result, field)) < target:
                        note = f"{poll.member}{_in_group(poll)} has not caught up: its {field} is {position}"
                        yield Violation(Rule.CAUGHT_UP, f"{note}, and {ahead.member} had {target}", [ahead, poll])


def lost_group(first: Mapping[str, Sequence[Operation]], latest: Mapping[str, Sequence[Operation]]) -> Violation | None:
    """Return a violation if a member has dropped out of a group, unless it has moved or another has taken its place.

    A whole group may end, as when shards merge, but each member must keep one.
    The arguments have the answer of each member before the faults, and in the end.
    """
    before = _by_group(poll for member in latest for poll in first.get(member, ()))
    after = _by_group(poll for polls in latest.values() for poll in polls)
    for group, polls in after.items():
        if len(polls) >= len(before.get(group, ())):
            continue
        for earlier in before[group]:
            member = str(earlier.member)
            if len(latest[member]) < len(first[member]) and all(poll.member != member for poll in polls):
                return _dropped_out(earlier, polls)
    emptied = [first[member][0] for member in latest if first.get(member) and not latest[member]]
    return _dropped_out(emptied[0], ()) if emptied else None


def _dropped_out(earlier: Operation, others: Sequence[Operation]) -> Violation:
    note = f"{earlier.member} no longer reports a status{_in_group(earlier)}"
    return Violation(Rule.CAUGHT_UP, note, [earlier, *others])


def _by_group(polls: Iterable[Operation]) -> dict[str, list[Operation]]:
    groups: dict[str, list[Operation]] = {}
    for poll in polls:
        groups.setdefault(poll.result.group, []).append(poll)
    return groups


def _with_field(polls: Iterable[Operation], field: str) -> list[Operation]:
    return [poll for poll in polls if getattr(poll.result, field) is not None]


def _in_group(poll: Operation) -> str:
    return f" in group {poll.result.group}" if poll.result.group else ""


def _view_of(poll: Operation) -> str:
    if poll.result.is_leader:
        return f"{poll.member} leads"
    return f"{poll.member} follows {poll.result.follows}" if poll.result.follows else f"{poll.member} does not lead"
