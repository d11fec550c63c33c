"""The probes that a node passes on for others."""

from hypothesis import given
from hypothesis import strategies as st

from simharness.systems.swim.ids import node_id
from simharness.systems.swim.indirect_probes import IndirectProbe, IndirectProbes, nack_after

B, C, D = map(node_id, "bcd")


def probe(number: int) -> IndirectProbe:
    return IndirectProbe(B, C, 100 + number, number)


def test_an_ack_closes_the_probe_that_it_answers() -> None:
    """Target and number must match; the second ack finds nothing."""
    probes = IndirectProbes(lifetime=30)
    probes.add(probe(1), 0, None)
    probes.add(probe(2), 0, None)
    assert probes.answered(D, 2) is None
    assert probes.answered(C, 3) is None
    assert probes.answered(C, 2) == probe(2)
    assert probes.answered(C, 2) is None
    assert probes.due() is None


def test_load_makes_no_probe_forgotten() -> None:
    """Each of a hundred probes finds its requester until its lifetime is over."""
    probes = IndirectProbes(lifetime=30)
    for number in range(100):
        probes.add(probe(number), 0, None)
    assert all(probes.answered(C, number) for number in range(100))
    probes.add(probe(1), 0, None)
    probes.add(probe(2), 30, None)
    assert probes.answered(C, 1) is None
    assert probes.answered(C, 2) == probe(2)


def test_a_nack_is_due_once_and_not_after_the_ack() -> None:
    """Late ones come in the order of asking."""
    probes = IndirectProbes(lifetime=30)
    for number, nack_at in ((1, 8), (2, 6), (3, 9)):
        probes.add(probe(number), 0, nack_at)
    assert probes.due() == 6
    assert probes.answered(C, 1) == probe(1)
    assert probes.unanswered(5) == []
    assert probes.unanswered(9) == [probe(2), probe(3)]
    assert probes.unanswered(99) == []
    assert probes.answered(C, 3) == probe(3)


@given(timeout=st.integers(1, 10**6))
def test_a_nack_leaves_time_to_arrive(timeout: int) -> None:
    """At least a tick, and before the timeout wherever there is room."""
    assert 1 <= nack_after(timeout) <= max(1, timeout - timeout // 5)
