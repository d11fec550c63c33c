"""Choose a machine's rules, check its invariants, and record the calls of the user's code.

Each such call is recorded as a `Step`, with its time and the random *choices* that Hypothesis made
for it, so that a failure can be replayed and shrunk. Built-in rules need no steps, because
everything they do ends up in the scenario.

There are three kinds of step. Most consist of a user's rule and the invariants after it. If a
built-in rule lets time pass, the user's invariants form a step of their own, named `CHECK`. The
user's `teardown` is the last step. So the rules `put`, `advance` and `get` give the steps `put`,
`CHECK` and `get`.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, NamedTuple

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption

from simharness.search.draws._hypothesis import Draws, current_draws, replayed_draws
from simharness.search.draws.numbers import pick
from simharness.search.example.simulation import Simulation
from simharness.search.example.step import CHECK, TEARDOWN, Step, is_skip
from simharness.stateful import _hypothesis
from simharness.stateful._hypothesis import Rules, is_possible
from simharness.support.errors import ArgumentError, EngineAbort
from simharness.support.interrupts import is_interrupt
from simharness.support.run_context.checker_results import CheckerResults, current_results
from simharness.support.safe_repr import shown


def tracking_checkers() -> AbstractContextManager[object]:
    """Track the checker functions that an example's steps call, so that an ignored result is an error."""
    return CheckerResults(UnsatisfiedAssumption, may_inspect=True).tracking()


class _OpenStep(NamedTuple):
    """A step that a search has begun but not recorded yet."""

    step: Step
    first_choice: int
    """The index of its first choice among all choices of the example."""


class StepRunner:
    """Runs the rules and invariants of one machine.

    A search calls `draw_rules` and `start_recording`, then `choose_rule` and `check_invariants` for
    each step, and finally `take_last_steps` and `clean_up`. At most one step is open at a time,
    from the choice of its rule until the invariants have passed. After an exception, the step stays
    open and `running` names the function that raised, until `close_step`.

    Outside a search, no step is ever open. A replay calls `run_replayed` for each step, and adds the
    step to `taken` itself. A machine from `from_file` goes through `run_by_hand`, and keeps no steps.

    Args:
        machine: A `SimulationMachine`.
        parts: Its rules and invariants, with the built-in ones.
        user_functions: The functions among them that a user wrote, and a user's `teardown`.
    """

    def __init__(self, machine: Any, parts: Rules, user_functions: Sequence[Callable[..., Any]]) -> None:
        self.machine = machine
        self.parts = parts
        self.user_functions = user_functions
        self._pending_initializers = [rule for rule in parts.initializers if rule.function in user_functions]
        """The user's rules with `@initialize` that have not run yet."""
        self.running = ""
        """The name of the user's function that is running or has raised. Empty if there is none."""
        self.called: dict[str, None] = {}
        """The names of the user's functions that have run."""
        self.taken: list[Step] = []
        """The completed steps, in order."""
        self.checked_at_ns = -1
        """When the invariants were last checked."""
        self._enabled_rules = parts.rules
        self._is_recording = False
        """True only in a search."""
        self._is_torn_down = False
        self._open_step: _OpenStep | None = None

    @property
    def is_initializing(self) -> bool:
        """Whether a user's rule with `@initialize` is running, or has yet to run."""
        return bool(self._pending_initializers) or any(
            rule.function.__name__ == self.running for rule in self.parts.initializers
        )

    # --- a search --------------------------------------------------------------------------------------------------

    def draw_rules(self, draws: Draws) -> None:
        """Draw which rules are enabled in this example.

        Half of the examples disable some of the user's rules (swarm testing). A queue, for example,
        only overflows if nothing calls `get`.
        """
        all_rules = self.parts.rules
        user_rules = [rule for rule in all_rules if rule.function in self.user_functions]
        if len(user_rules) > 1:
            rules_to_disable = st.lists(pick(user_rules), min_size=1, max_size=len(user_rules) - 1)
            self._enabled_rules = draws(
                st.just(all_rules)
                | rules_to_disable.map(lambda disabled: [rule for rule in all_rules if rule not in disabled])
            )

    def start_recording(self) -> None:
        """Add each step to `taken` from now on, with the choices that it has drawn."""
        self._is_recording = True

    def choose_rule(self, draws: Draws) -> tuple[Any, dict[str, Any]]:
        """Draw the next rule and its arguments. Hypothesis' loop then calls it."""
        if self._pending_initializers:
            chosen = draws.pick(self._pending_initializers)
            self._pending_initializers.remove(chosen)
        else:
            possible = [rule for rule in self._enabled_rules if is_possible(self.machine, rule)]
            # `idle` does nothing, so it is the last resort.
            useful = [rule for rule in possible if rule.function.__name__ != "idle"]
            chosen = draws.pick(useful or possible)
        first_choice = len(draws.choices) if chosen.function in self.user_functions else None
        arguments = {name: draws(strategy) for name, strategy in _hypothesis.strategies_of(chosen).items()}
        if first_choice is not None:
            self._begin_step(chosen.function.__name__, first_choice)
        return chosen, arguments

    def _begin_step(self, name: str, first_choice: int | None = None) -> None:
        """Open a step. Pass `first_choice` if the step has already drawn its arguments."""
        if first_choice is None:
            first_choice = len(current_draws().choices)
        self._open_step = _OpenStep(Step(self.machine.now_ns, name), first_choice)
        self.running = name
        self.called[name] = None

    def close_step(self) -> None:
        """Record the step that is running. It includes the invariants after it, because they may draw too."""
        if self._open_step is not None:
            step, first_choice = self._open_step
            choices = current_draws().choices[first_choice:]
            self.taken.append(step._replace(choices=choices, end_ns=self.machine.now_ns))
        self._open_step = None
        self.running = ""

    def take_last_steps(self) -> None:
        """Check the invariants once more, and run a user's `teardown` as a step."""
        if self.user_functions:
            self.machine.check_invariants()
        if type(self.machine).teardown in self.user_functions:
            self._begin_step(TEARDOWN)
            self._refuse_result(TEARDOWN, self.tear_down())
        if problem := current_results().problem:
            raise ArgumentError(self.machine.name, problem)

    # --- outside a search ------------------------------------------------------------------------------------------

    def find_possible_rule(self, name: str) -> Any | None:
        """Return the rule with this name, or None if there is none or it cannot run now."""
        # All `@initialize` rules must run before any other rule.
        for rule in self._pending_initializers or self.parts.rules:
            if rule.function.__name__ == name:
                return rule if is_possible(self.machine, rule) else None
        return None

    def run_replayed(
        self, name: str, rule: Any | None, arguments: dict[str, Any], on_result: Callable[[Any, object], None]
    ) -> None:
        """Run one step of a replay. After an exception, `running` names the function that raised.

        `rule` is None for `CHECK` and `TEARDOWN`. Otherwise `on_result` gets the rule and its return
        value, before the invariants are checked.
        """
        self.running = name
        if rule is not None:
            self._pending_initializers = [other for other in self._pending_initializers if other is not rule]
            on_result(rule, rule.function(self.machine, **arguments))
        if name == TEARDOWN:
            self.tear_down()
        else:
            self.machine.check_invariants()
        self.running = ""

    def run_by_hand(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Run a rule and then the invariants, as a search does."""
        step = partial(getattr(type(self.machine), name), self.machine, *args, **kwargs)
        if self.running:  # a rule calls another
            return step()
        with replayed_draws():  # `note`, `event` and `assume` need a context
            self.running = name
            try:
                result = step()
                self._pending_initializers = [
                    rule for rule in self._pending_initializers if rule.function.__name__ != name
                ]
                self.machine.check_invariants()
            finally:
                self.running = ""
        return result

    # --- every run -------------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        """Check the invariants whose preconditions hold, and end the step.

        Raises:
            ArgumentError: If an invariant returns a value, which nothing would check.
        """
        now_ns = self.machine.now_ns
        # After a built-in step that lets no time pass, the hosts are as before.
        may_have_changed = self._open_step is not None or self.checked_at_ns < now_ns or not self._is_recording
        for invariant in self.parts.invariants:
            name = invariant.function.__name__
            is_user_code = invariant.function in self.user_functions
            if is_user_code and not may_have_changed:
                continue
            if self._pending_initializers and not invariant.check_during_init:
                continue
            if is_user_code and self._is_recording and self._open_step is None:
                self._begin_step(CHECK)
            self.running = name if is_user_code else ""
            if is_possible(self.machine, invariant):
                self.called[self.running] = None
                self._refuse_result(name, invariant.function(self.machine))
        self.checked_at_ns = self.machine.now_ns
        self.close_step()

    def _refuse_result(self, name: str, result: object) -> None:
        """Raise an error if an invariant or `teardown` returns anything but None."""
        where = f"{self.machine.name}.{name}"
        if isinstance(result, Coroutine | Generator):
            result.close()
            raise ArgumentError(where, "is async or yields, so it never runs; write a plain `def`")
        if result is not None:
            raise ArgumentError(where, f"returns {shown(result)}, which nothing checks; write `assert ...`")

    def tear_down(self) -> object:
        """Run the machine's `teardown`, and return its result."""
        self._is_torn_down = True
        return type(self.machine).teardown(self.machine)

    def clean_up(self, run: Simulation | None) -> None:
        """Close the hosts if the run has begun, and call `teardown` if it has not run as a step.

        In that case `teardown` only serves to free resources. It meets the state of an example that was cut short,
        so its errors and skips are ignored: they would hide the failure that has ended the example.
        """
        if run is not None:
            with suppress(EngineAbort):  # the run has reported it, or an earlier failure comes first
                run.close()
        if not self._is_torn_down:
            if run is not None:
                run.refuse_steps()
            try:
                self.tear_down()
            except BaseException as error:
                if is_interrupt(error) and not is_skip(error):
                    raise
