"""The errors that loading or running a scenario can raise.

Example:
    >>> try:
    ...     sim.load("missing.toml")
    ... except sim.errors.ScenarioError:
    ...     print("cannot load")
    cannot load
"""

from simharness.support.errors import EngineAbort as EngineAbort
from simharness.support.errors import InputError as InputError
from simharness.support.errors import ScenarioError as ScenarioError
