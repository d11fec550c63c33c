"""The rules of probes, suspicion timers and Lifeguard."""

from typing import Final

from simharness.systems.swim.model.answers import AnswerRules
from simharness.systems.swim.model.probes import ProbeRules
from simharness.systems.swim.model.rules import Rules

GROUPS: Final[tuple[type[Rules], ...]] = (AnswerRules, ProbeRules)
