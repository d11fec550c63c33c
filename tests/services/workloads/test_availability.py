"""The claim of availability, judged on made-up histories. Times are in seconds."""

from hypothesis import given
from hypothesis import strategies as st

import simharness as sim
from simharness.services.guest.workloads.availability import Attempt, AvailabilityJudge
from simharness.services.shared.world_requests import FaultPeriod

S = sim.NS_PER_S
MEMBERS = ("a", "b", "c")
LIMIT = 3
END = 20


def period(start, end, *sides):
    return FaultPeriod(start * S, end * S, [list(side) for side in sides])


def judge(faults, failing_seconds, expendable=()):
    """Each member tries a write in the middle of each second."""
    attempts = []
    for second in range(END):
        for member in MEMBERS:
            start_ns = second * S + S // 2
            end_ns = None if second in failing_seconds else start_ns + 1
            operation = sim.checks.Operation(client=member, member=member, call="write", start=start_ns, end=end_ns)
            attempts.append(Attempt(operation, start_ns + 1, is_write=True))
    return AvailabilityJudge(LIMIT, MEMBERS, expendable, faults).violation(attempts)


PERIODS = st.builds(
    lambda start, length, sides: period(start, start + length, *sides),
    st.integers(0, END),
    st.integers(0, 10),
    st.sampled_from([["a"], ["b"], ["a", "bc"], ["ab"], ["x"], []]),
)


@given(st.lists(PERIODS, max_size=4), st.integers(1, END), st.integers(0, END))
def test_it_agrees_with_a_search_through_all_intervals(faults, first, length):
    failing = range(first, min(END, first + length))

    def has_majority(start_ns, end_ns):
        active = [fault for fault in faults if fault.start_ns <= end_ns and start_ns <= fault.end_ns]
        has_time = not any(start_ns < fault.start_ns <= start_ns + LIMIT * S for fault in faults)
        return has_time and any(all([member] in fault.sides for fault in active) for member in MEMBERS)

    # An interval begins at the last success or just after a whole second, and ends with a failed write.
    starts_ns = [first * S - S // 2 + 1, *[second * S + 1 for second in failing]]
    ends_ns = [second * S + S // 2 + 1 for second in failing]
    is_broken = any(end - 1 - start > LIMIT * S and has_majority(start, end) for start in starts_ns for end in ends_ns)
    assert (judge(faults, failing) is not None) == is_broken


def test_each_fault_gets_the_time_for_a_failover():
    faults = [period(2, 15, "a"), period(4, 15, "a")]
    assert judge(faults[:1], range(2, 7)) is not None
    assert judge(faults, range(2, 7)) is None
    assert judge(faults, range(2, 9)) is not None


def test_a_claim_about_a_service_ignores_outages_of_members():
    assert "spare all peers but x, y" in judge([period(2, 15, "xy", "abc")], range(2, 15), expendable="xy").note
    assert judge([period(2, 15, "xy"), period(2, 15, "a")], range(2, 15), expendable="xy") is None


def test_writes_that_only_wait_leave_the_claim_in_doubt():
    def is_in_doubt(*faults):
        writes = [sim.checks.Operation(client="b", member="b", call="write", start=S, end=end * S) for end in (2, 9)]
        attempts = [Attempt(write, write.end, is_write=True) for write in writes]
        return AvailabilityJudge(LIMIT, MEMBERS, (), faults).doubt(attempts, 9 * S) != ""

    assert is_in_doubt(period(2, 8, "a"))
    assert not is_in_doubt(period(2, 8, "ab"))


def test_it_applies_only_to_an_outage_that_outlasts_the_limit():
    def has_applied(*faults):
        return AvailabilityJudge(LIMIT, MEMBERS, (), faults).has_applied(0, END * S)

    assert has_applied(period(2, 6, "a"))
    assert not has_applied(period(2, 4, "a"))
    assert not has_applied(period(2, 6, "a"), period(4, 4))
