"""The state machine of `properties/supervisor`: its written schedules replay exactly, and its rules find planted bugs."""

from typing import Any, ClassVar

import pytest
from hypothesis import Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from properties.supervisor.test_supervisor_schedule import STEPS, ScheduleMachine
from simharness.search import session_options
from simharness.search.draws._hypothesis import ANY_SPEED
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.world.invariants import Violation
from simharness.systems.supervisor.world.runner import run
from simharness.systems.supervisor.world.schedule import read

pytestmark = pytest.mark.slow
BUDGET = 75


class Replayed(ScheduleMachine):
    """A machine that runs each passing example again from its written schedule."""

    def teardown(self) -> None:
        """Finish the example, then replay it."""
        super().teardown()
        if self.world is not None and self.world.checker.violated is None:
            fields, schedule = self.example()
            again = run(0, fields["shape"], given=fields, schedule=read(schedule))
            assert again.trace_hash == self.world.trace_hash()


def test_schedules_keep_the_invariants_and_replay() -> None:
    """No rule sequence breaks an invariant or the liveness of the quiet phase; a written schedule gives the same trace hash."""
    chosen = session_options.current().options.profile.options(BUDGET)
    run_state_machine_as_test(Replayed, settings=settings(**chosen, stateful_step_count=STEPS))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("bug", "invariants", "budget"),
    [
        ("BLIND_APPEND", ("1", "2", "9", "12", "14"), 200),
        ("RESEND_START", ("14",), 2_000),
        ("OPEN_IGNORES_CANCEL", ("13",), 2_000),
        ("FENCE_WITHOUT_VERIFY", ("11", "X1", "L"), 5_000),
    ],
)
def test_the_rules_find_a_known_bug(bug: str, invariants: tuple[str, ...], budget: int) -> None:
    """If one rule of the protocol is switched off, the machine finds a violation of an invariant for this rule."""

    class Broken(ScheduleMachine):
        bugs: ClassVar[Any] = frozenset({SupervisorBug(bug)})

    only_search: dict[str, Any] = {"phases": (Phase.generate,), "derandomize": True, "database": None}
    options = settings(**{**ANY_SPEED, **only_search}, max_examples=budget, stateful_step_count=STEPS)
    with pytest.raises(Violation) as caught:
        run_state_machine_as_test(Broken, settings=options)
    assert caught.value.invariant in invariants
