"""Chooses how reports explain the run of a service test."""

from simharness.consistency.findings.trial_story import TrialStory
from simharness.report.story.run_story import Story
from simharness.services.cluster_story import ClusterStory
from simharness.services.shared.service_table import trial_of
from simharness.simulator.scenario.scenario import Scenario


def choose_story(scenario: Scenario) -> type[Story]:
    """Implement the hook `story`."""
    return ClusterStory if trial_of(scenario) is None else TrialStory
