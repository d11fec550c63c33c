"""Tell the shrinker how an example of a service test was drawn, and so how it may be changed."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.draws._hypothesis import Draws, encode_choices, shrink_choices
from simharness.search.shrink.origin import Candidate, Choices, Provenance
from simharness.services.drawn_settings import DrawnSettings, Selection
from simharness.services.faults.long_faults import timeout_ns
from simharness.services.faults.simpler_sites import with_earliest_faults
from simharness.services.shared.service_table import table_of, with_pace, with_seed
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered


@dataclass(frozen=True, kw_only=True)
class ServiceOrigin(DrawnOrigin):
    """The origin of one example. `selection` replaces the settings of any base."""

    settings: DrawnSettings | None
    selection: Selection

    def duration_ns(self, base: Scenario, triggered: Sequence[Triggered], /) -> int:
        """Return the test's timeout, extended for long faults."""
        return timeout_ns(base, triggered)

    def _on_base(self, scenario: Scenario, base: Scenario, rule_faults: Sequence[Mutation | Triggered]) -> Scenario:
        """Add the settings. Keep the scenario's pace too, which the shrinker may have shortened."""
        if self.settings is not None:
            base = self.settings.apply(base, self.selection)
        return super()._on_base(scenario, with_pace(base, table_of(scenario).workload), rule_faults)

    def completed(self, scenario: Scenario, draws: Draws | None = None) -> Iterator[Candidate]:
        """Also adopt the example's seed, which the passes for workloads vary."""
        origin = replace(self, base=with_seed(self.base, table_of(scenario).seed))
        return DrawnOrigin.completed(origin, scenario, draws)

    def for_simpler_values(self, candidate: Candidate) -> Iterator[Candidate]:
        """Yield the candidate, and a variant whose faults hit the first matching request."""
        yield candidate
        yield candidate._replace(scenario=with_earliest_faults(candidate.scenario))

    def provenance(self, scenario: Scenario) -> Provenance:
        """Return what a later session needs to draw the arguments and the settings again."""
        settings = tuple([(key, encode_choices(choices)) for key, choices in self.selection.items()])
        return structs.replace(super().provenance(scenario), settings=settings)

    @property
    def drawn_settings(self) -> int:
        """How many settings are not at their defaults."""
        return len(self.selection)

    def with_default_settings(self, scenario: Scenario) -> Iterator[Candidate]:
        """Reset all settings, and then each one."""
        if len(self.selection) > 1:
            yield self._with_selection(scenario, {})
        for key in self.selection:
            yield self._with_selection(
                scenario, {other: self.selection[other] for other in self.selection if other != key}
            )

    def shrink_values(self, scenario: Scenario, accept: Callable[[Candidate], bool]) -> None:
        """Shrink the value of a setting. If none gets simpler, shrink the arguments."""
        if not any(self._shrink_setting(key, scenario, accept) for key in self.selection):
            super().shrink_values(scenario, accept)

    def _shrink_setting(self, key: str, scenario: Scenario, accept: Callable[[Candidate], bool]) -> bool:
        assert self.settings is not None
        strategy = self.settings.strategy_of(key)
        failing_choices: list[Choices] = []

        def fails(draws: Draws, is_simpler: Callable[[], bool]) -> bool:
            _, choices = draws.with_choices(strategy)
            is_original = not failing_choices  # Hypothesis starts with the value that is known to fail
            if is_original or (
                is_simpler() and accept(self._with_selection(scenario, {**self.selection, key: choices}))
            ):
                failing_choices.append(choices)
                return True
            return False

        shrink_choices(self.selection[key], fails)
        return len(failing_choices) > 1

    def _with_selection(self, scenario: Scenario, selection: Selection) -> Candidate:
        return next(replace(self, selection=selection).completed(scenario))
