"""`StepRunner`: chooses the rules of a machine, checks its invariants, and records the steps of a user's code."""

from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption

from simharness.search.draws._hypothesis import Draws, aimed_draws, current_draws
from simharness.search.draws.numbers import pick
from simharness.search.example.simulation import Simulation
from simharness.search.example.step import CHECK, TEARDOWN, Step, is_step_error
from simharness.stateful import _hypothesis
from simharness.stateful._hypothesis import Rules, is_possible
from simharness.support.errors import ArgumentError, EngineAbort
from simharness.support.run_context.checker_results import CheckerResults, current_results
from simharness.support.safe_repr import shown


def tracking_checkers() -> AbstractContextManager[object]:
    """Track the results of the checkers that the steps of one example call."""
    return CheckerResults(UnsatisfiedAssumption, may_inspect=True).tracking()


class StepRunner:
    """Runs the rules and invariants of one machine: in a search, in a replay, and in a script that begins with `from_file`.

    Args:
        machine: A `SimulationMachine`.
        parts: Its rules and invariants, with the built-in ones.
        own_code: The functions among them that a user wrote, and a user's `teardown`.
    """

    def __init__(self, machine: Any, parts: Rules, own_code: Sequence[Callable[..., Any]]) -> None:
        self.machine, self.parts, self.own_code = machine, parts, own_code
        self.initializers = [item for item in parts.initializers if item.function in own_code]
        """The user's rules with `@initialize` that have not run yet."""
        self.running = ""
        """The name of the user's function that is running, or that has raised an exception."""
        self.called: dict[str, None] = {}
        """The names of the user's functions that have run."""
        self.taken: list[Step] = []
        """The steps of the user's code. Built-in rules need none: the scenario has what they do."""
        self.checked_at_ns = -1
        """When the invariants were last checked."""
        self._rules = parts.rules
        self._is_recording = self._is_torn_down = False
        self._open_step: tuple[Step, int] | None = None
        """The running step, and the index of its first choice."""

    # --- a search --------------------------------------------------------------------------------------------------

    def draw_rules(self, draws: Draws) -> None:
        """Draw the rules of one example. Half of the examples lack some of the user's: a queue overflows only without `get`."""
        every = self.parts.rules
        own = [item for item in every if item.function in self.own_code]
        if len(own) > 1:
            left_out = st.lists(pick(own), min_size=1, max_size=len(own) - 1)
            self._rules = draws(
                st.just(every) | left_out.map(lambda gone: [item for item in every if item not in gone])
            )

    def start_recording(self) -> None:
        """Add each step to `taken` from now on, with the choices that it has drawn."""
        self._is_recording = True

    def choose_rule(self, draws: Draws) -> tuple[Any, dict[str, Any]]:
        """Draw the next rule and its arguments. Hypothesis' loop then calls it."""
        if self.initializers:
            chosen = draws.pick(self.initializers)
            self.initializers.remove(chosen)
        else:
            possible = [item for item in self._rules if is_possible(self.machine, item)]
            chosen = draws.pick([item for item in possible if item.function.__name__ != "idle"] or possible)
        first_choice = len(draws.choices) if chosen.function in self.own_code else None
        arguments = {name: draws(strategy) for name, strategy in _hypothesis.strategies_of(chosen).items()}
        if first_choice is not None:
            self._open(chosen.function.__name__, first_choice)
        return chosen, arguments

    def _open(self, name: str, first_choice: int | None = None) -> None:
        first = len(current_draws().choices) if first_choice is None else first_choice
        self._open_step = Step(self.machine.now_ns, name), first
        self.running, self.called[name] = name, None

    def close_step(self) -> None:
        """Record the step that is running. It includes the invariants after it, because they may draw too."""
        if self._open_step is not None:
            step, first = self._open_step
            choices = current_draws().choices[first:]
            self.taken.append(step._replace(choices=choices, end_ns=self.machine.now_ns))
        self._open_step, self.running = None, ""

    def take_last_steps(self) -> None:
        """Check the invariants once more, and run a user's `teardown` as a step."""
        if self.own_code:
            self.machine.check_invariants()
        if type(self.machine).teardown in self.own_code:
            self._open(TEARDOWN)
            self._refuse_result(TEARDOWN, self.tear_down())
        if problem := current_results().problem:
            raise ArgumentError(self.machine.name, problem)

    # --- every run -------------------------------------------------------------------------------------------------

    def run_by_hand(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Run a rule and then the invariants, as a search does."""
        step = partial(getattr(type(self.machine), name), self.machine, *args, **kwargs)
        if self.running:  # a rule calls another
            return step()
        with aimed_draws():  # `note`, `event` and `assume` need a context
            self.running = name
            try:
                result = step()
                self.initializers = [item for item in self.initializers if item.function.__name__ != name]
                self.machine.check_invariants()
            finally:
                self.running = ""
        return result

    def check_invariants(self) -> None:
        """Check the invariants whose preconditions hold, and end the step.

        Raises:
            ArgumentError: If an invariant returns a value, which nothing would check.
        """
        now_ns = self.machine.now_ns
        # After a built-in step that lets no time pass, the hosts are as before.
        is_news = self._open_step is not None or self.checked_at_ns < now_ns or not self._is_recording
        for item in self.parts.invariants:
            name, is_own = item.function.__name__, item.function in self.own_code
            if (is_own and not is_news) or (self.initializers and not item.check_during_init):
                continue
            if is_own and self._is_recording and self._open_step is None:
                self._open(CHECK)
            self.running = name if is_own else ""
            if is_possible(self.machine, item):
                self.called[self.running] = None
                self._refuse_result(name, item.function(self.machine))
        self.checked_at_ns = self.machine.now_ns
        self.close_step()

    def _refuse_result(self, name: str, result: object) -> None:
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

    def clean_up(self, run: Simulation) -> None:
        """Close the hosts. The user's `teardown` frees what the rules hold; after a failure it claims nothing."""
        with suppress(EngineAbort):  # the run has reported it, or an earlier failure comes first
            run.close()
        if not self._is_torn_down:
            run.refuse_steps()
            try:
                self.tear_down()
            except BaseException as error:
                if not (is_step_error(error) or isinstance(error, EngineAbort | UnsatisfiedAssumption)):
                    raise
