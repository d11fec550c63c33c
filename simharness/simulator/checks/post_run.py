"""Evaluate the assertions of a bundle, the directory that holds the records of a finished run.

These verdicts are authoritative, unlike those computed during the run (§10.2, §10.4). A bundle may
come from an untrusted source, so evaluating it must not run any code that the bundle supplies.
"""

from collections.abc import Sequence
from typing import Any, Final

from simharness.simulator.bundle.manifest import EVENTS, SCENARIO
from simharness.simulator.bundle.masking import secrets_of_file
from simharness.simulator.bundle.reader import Bundle, SnapshotFile
from simharness.simulator.checks.checker import CheckerError
from simharness.simulator.checks.evaluation import Evaluation
from simharness.simulator.plugins.external_peers import external_peers
from simharness.simulator.scenario.assertions import ReplayingAssertion, Verdict
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.canonical_json import compact, pretty
from simharness.support.code_reference import may_run_code_in
from simharness.support.safe_repr import describe_exception
from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import OPENING

_MALFORMED_RECORD_ERRORS: Final = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)
"""The errors of a check that reads a field of an unexpected type."""


def evaluate(bundle: Bundle, *, is_own: bool = False) -> tuple[Verdict, ...]:
    """Judge every assertion that the bundle's scenario declares, in declared order.

    Pass `is_own` if this process has just run the scenario. Assertions may then run its hosts again.

    Raises:
        InputError: If the bundle is malformed.
    """
    scenario = _read_scenario(bundle, is_own=is_own)
    termination = bundle.manifest["termination"]
    snapshots = ((file.virtual_time_ns, file.host_id, file.number, file) for file in bundle.snapshots())
    evaluation = None
    try:
        evaluation = Evaluation(scenario)
        evaluation.feed(bundle.events(with_secrets=True), snapshots, _state_with_secrets)
        evaluation.router.close(termination["at_ns"], cut=termination["reason"] != "duration")
    except (CheckerError, *_MALFORMED_RECORD_ERRORS) as error:
        if not isinstance(error, CheckerError):
            reason = describe_exception(error)
        elif isinstance(error.__cause__, _MALFORMED_RECORD_ERRORS):
            reason = f"{error.problem.field} {error.problem.rule}"
        else:
            raise
        rule = f"a check cannot read a record of this bundle: {reason}"
        raise bundle.malformed(EVENTS, f"line {evaluation.line if evaluation else 0}", rule) from error
    return tuple(verdict for verdict in evaluation.verdicts() if verdict is not None)


def _state_with_secrets(file: SnapshotFile) -> dict[str, Any]:
    is_masked = OPENING.encode() in compact(file.snapshot)  # faster than a walk
    state: dict[str, Any] = revealed(file.snapshot) if is_masked else file.snapshot
    return state


def write_verdicts(bundle: Bundle, *, is_own: bool = False) -> tuple[Verdict, ...]:
    """Judge a bundle, write its `verdicts.json`, and return the verdicts.

    Raises:
        InputError: If the bundle is malformed or cannot be written.
    """
    verdicts = evaluate(bundle, is_own=is_own)
    bundle.put_verdicts(stored_form(verdicts, bundle))
    return verdicts


def stored_form(verdicts: Sequence[Verdict], bundle: Bundle) -> bytes:
    """Return the `verdicts.json` for some verdicts about a bundle."""
    secrets = secrets_of_file(bundle.scenario_text)
    return pretty([secrets.mask_fields(verdict.as_json()) for verdict in verdicts])


def _read_scenario(bundle: Bundle, *, is_own: bool) -> Scenario:
    """Read the bundle's scenario, and refuse it if an assertion would run untrusted code."""
    try:
        scenario = read_resolved(bundle.scenario_text)
        for index, assertion in enumerate(scenario.assertions):
            field = f"assertions[{index}].kind"
            references = list(assertion.code_references())
            if isinstance(assertion, ReplayingAssertion) and not is_own:
                # This assertion runs the hosts again, and an external host can run any code with any arguments.
                kinds = dict.fromkeys(peer.kind for peer in scenario.peers)
                if external_peers(scenario):
                    rule = "would run the programs of this bundle; read its scenario, then use `simharness replay`"
                    raise bundle.malformed(SCENARIO, field, rule)
                fault_kinds = [mutation_of(fault).kind for fault in faults_of(scenario)]
                references += [kind for kind in (*kinds, *fault_kinds) if ":" in kind]  # those named as `module:name`
            if any(may_run_code_in(str(bundle.root), reference) for reference in references):
                rule = "names code in this bundle, or the working directory lies in it; a bundle brings no code"
                raise bundle.malformed(SCENARIO, field, rule)
    except ValueError as error:
        raise bundle.malformed(SCENARIO, "(root)", str(error).splitlines()[0]) from None
    return scenario
