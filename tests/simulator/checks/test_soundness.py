"""Every kind against the literal reading, live and after the fact."""

import pytest
from hypothesis import event, given
from hypothesis import strategies as st

from simharness.simulator.engine.execution import Termination
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.scenario import PeerDecl
from tests.simulator.checks.literal import Reading
from tests.simulator.checks.strategies import CAST, LAST_NS, OF_KIND, runs
from tests.simulator.checks.support import Run, afterwards, live, scenario

ENDS = st.sampled_from((("duration", LAST_NS + 10), ("duration", LAST_NS), ("aborted", LAST_NS)))


@pytest.mark.spec("§10.5", "Per-kind soundness")
@pytest.mark.parametrize("kind", OF_KIND, ids=lambda kind: kind.__struct_config__.tag)
@given(run=runs(), data=st.data(), peers=CAST, end=ENDS)
@pytest.mark.slow
def test_every_kind_means_what_it_says(
    kind: type[Assertion], run: Run, data: st.DataObject, peers: tuple[PeerDecl, ...], end: tuple[str, int]
) -> None:
    """Outcome and first evidence are those of a literal reading (the per-kind table); a Fail has evidence."""
    assertion = data.draw(OF_KIND[kind])
    reason, end_ns = end
    made, term = scenario((assertion,), peers), Termination(reason=reason, at_ns=end_ns)  # type: ignore[arg-type]
    expected, first = Reading(made, run.records, end_ns, cut=reason != "duration").judge(assertion)
    event(expected)
    (judged,) = afterwards(made, run.records, term)
    assert judged.outcome == expected
    if expected == "Fail":
        assert judged.first == first
    assert live(made, run.records, term) == (judged,)
