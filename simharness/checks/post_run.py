"""Judges a finished bundle. These verdicts are the authoritative ones (§10.2, §10.4)."""

from typing import Final

from simharness.bundle.manifest import EVENTS, SCENARIO
from simharness.bundle.reader import Bundle
from simharness.checks.checker import CheckerError
from simharness.checks.evaluation import Evaluation
from simharness.model.assertions import Verdict
from simharness.model.canonical_json import pretty
from simharness.model.code_reference import may_run_code_in
from simharness.model.safe_repr import describe_exception
from simharness.model.scenario import Scenario
from simharness.scenario.resolved import read_resolved

_UNREADABLE: Final = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)
"""The errors of a check that reads a field of an unexpected type."""


def evaluate(bundle: Bundle) -> tuple[Verdict, ...]:
    """Judge every assertion that the bundle's scenario declares, in declared order.

    Events come in file order, the snapshots of an instant after its events.

    Raises:
        InputError: If the bundle is malformed.
    """
    scenario, line = _scenario(bundle), 0
    snapshots = bundle.snapshots()
    snapshot = next(snapshots, None)
    try:
        evaluation = Evaluation(scenario)
        router = evaluation.router
        for line, at_ns, host, kind_tag, event in bundle.events():
            while snapshot is not None and snapshot.virtual_time_ns < at_ns:
                router.snapshot(snapshot.virtual_time_ns, snapshot.host_id, snapshot.snapshot, snapshot.number)
                snapshot = next(snapshots, None)
            router.event(at_ns, host, kind_tag, event, line)
        while snapshot is not None:
            router.snapshot(snapshot.virtual_time_ns, snapshot.host_id, snapshot.snapshot, snapshot.number)
            snapshot = next(snapshots, None)
        end_ns, cut = _end(bundle)
        router.close(end_ns, cut=cut)
    except CheckerError as error:
        if not isinstance(error.__cause__, _UNREADABLE):
            raise
        rule = f"a check cannot read a record of this bundle: {error.problem.file} {error.problem.rule}"
        raise bundle.malformed(EVENTS, f"line {line}", rule) from error
    except _UNREADABLE as error:
        rule = f"a check cannot read a record of this bundle: {describe_exception(error)}"
        raise bundle.malformed(EVENTS, f"line {line}", rule) from error
    return tuple(verdict for verdict in evaluation.verdicts() if verdict is not None)


def write_verdicts(bundle: Bundle) -> tuple[Verdict, ...]:
    """Judge a bundle, write its `verdicts.json`, and return the verdicts.

    Raises:
        InputError: If the bundle is malformed or cannot be written.
    """
    verdicts = evaluate(bundle)
    bundle.put_verdicts(pretty([verdict.as_json() for verdict in verdicts]))
    return verdicts


def _scenario(bundle: Bundle) -> Scenario:
    try:
        scenario = read_resolved(bundle.scenario_text)
        for index, assertion in enumerate(scenario.assertions):
            if any(may_run_code_in(str(bundle.root), reference) for reference in assertion.code_references()):
                rule = "names code in this bundle, or the working directory lies in it; a bundle brings no code"
                raise bundle.malformed(SCENARIO, f"assertions[{index}].kind", rule)
    except ValueError as error:
        raise bundle.malformed(SCENARIO, "(root)", str(error).splitlines()[0]) from None
    return scenario


def _end(bundle: Bundle) -> tuple[int, bool]:
    """Return when the run ended, and whether it was cut short."""
    termination = bundle.manifest["termination"]
    return termination["at_ns"], termination["reason"] != "duration"
