"""Messages and actions of hosts, checks, and functions that run scenarios from Python. Use them as `import simharness as sim`.

This module loads fast, so that a scenario whose host imports it starts fast. Code that needs Hypothesis is in
`simharness.properties.api`.
"""

from pathlib import Path
from typing import TYPE_CHECKING

from simharness.contracts.assertions import Verdict
from simharness.contracts.checks import Finding, Line, RunTrace, agree, check, with_parameters
from simharness.contracts.disk import DiskFullError, append, put
from simharness.contracts.host import (
    App,
    Complaint,
    Halt,
    HostContext,
    ProcessExited,
    RecordEvent,
    ScheduleTimer,
    Send,
    SendFailed,
    Slow,
    TerminationRequested,
    TimerFired,
    Validated,
    Wire,
    WorkerExited,
)
from simharness.contracts.idle_ticks import IdleTicks
from simharness.contracts.json_kind import JsonKind
from simharness.contracts.scenario import Scenario

if TYPE_CHECKING:
    from simharness.simulation import Run

__all__ = [
    "App",
    "Complaint",
    "DiskFullError",
    "Finding",
    "Halt",
    "HostContext",
    "IdleTicks",
    "JsonKind",
    "Line",
    "ProcessExited",
    "RecordEvent",
    "RunTrace",
    "Scenario",
    "ScheduleTimer",
    "Send",
    "SendFailed",
    "Slow",
    "TerminationRequested",
    "TimerFired",
    "Validated",
    "Verdict",
    "Wire",
    "WorkerExited",
    "agree",
    "append",
    "check",
    "load",
    "put",
    "run",
    "with_parameters",
]


def load(file: str | Path, *, seed: int | None = None) -> Scenario:
    """Return the scenario of a TOML file, with its own seed or the given one.

    Raises:
        ScenarioError: If the file is wrong. The error lists every mistake with file, field and rule.
    """
    from simharness.registry import Kinds  # noqa: PLC0415  # a host that imports this module runs no scenario
    from simharness.scenario import loader  # noqa: PLC0415  # slow to import

    return loader.load(str(file), Kinds(), seed=seed).scenario


def run(scenario: Scenario | str | Path) -> "Run":
    """Run a scenario, or a scenario file, in memory from beginning to end, and judge it.

    Raises:
        EngineAbort: If a host breaks a rule, which aborts the run.
        ScenarioError: If the file is wrong.
    """
    from simharness.registry import Kinds  # noqa: PLC0415  # slow to import
    from simharness.simulation import simulate  # noqa: PLC0415  # slow to import

    return simulate(scenario if isinstance(scenario, Scenario) else load(scenario), Kinds())
