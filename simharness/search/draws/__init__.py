"""Drawing values with Hypothesis: strategies for numbers, and draws outside its loop."""

from simharness.search.draws.compatibility import require_known_internals

require_known_internals()  # before `_hypothesis.py` imports them
