"""`simharness eval`: re-evaluate the assertions of a saved run (a bundle).

The checks are today's code, and may have changed since the run. So a stored Fail is never replaced.
"""

import argparse
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from simharness.cli import formatting
from simharness.cli.verdict_output import print_verdicts, read_details
from simharness.simulator.bundle.digest import comparable_verdicts
from simharness.simulator.bundle.manifest import MANIFEST, SCENARIO, VERDICTS
from simharness.simulator.bundle.masking import recorded_events_digest
from simharness.simulator.bundle.reader import Bundle, open_checked
from simharness.simulator.checks.post_run import evaluate, stored_form
from simharness.simulator.engine.execution import UNLIMITED
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario.assertions import ReplayingAssertion, Verdict
from simharness.simulator.scenario_files.loader import load
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.canonical_json import pretty
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the command."""
    parser.add_argument("bundle", metavar="BUNDLE", help="bundle directory")


def run(args: argparse.Namespace) -> int:
    """Check the bundle's hashes and evaluate its assertions. Rewrite `verdicts.json`, unless it has a Fail."""
    bundle = open_checked(args.bundle)
    verdicts = evaluate(bundle)
    _require_same_events(bundle)
    try:
        old_verdicts = bundle.verdicts  # None if the bundle has no verdicts yet
        was_readable = True
    except InputError:
        old_verdicts = None
        was_readable = False
    new_file = stored_form(verdicts, bundle)
    if old_verdicts is None:
        changed = not was_readable
    else:
        changed = comparable_verdicts(pretty(old_verdicts)) != comparable_verdicts(new_file)

    keeps_file = bundle.has_fail()
    if keeps_file:
        _require_same_fails(bundle, old_verdicts, verdicts)
    else:
        bundle.put_verdicts(new_file)

    if args.json:
        formatting.print_json(
            {
                "bundle": printable(args.bundle),
                "changed": changed,
                "verdicts": [verdict.as_json() for verdict in verdicts],
            }
        )
    else:
        print_verdicts(verdicts, read_details(verdicts, bundle))
        if keeps_file and changed:
            print("the verdicts differ from the old ones in the bundle, which stay because one is a Fail")
        elif not was_readable:
            print("the verdicts replace a verdicts.json that could not be read")
        elif changed:
            print("the verdicts differ from the old ones in the bundle")
    return formatting.exit_code(verdicts)


def _require_same_events(bundle: Bundle) -> None:
    """Refuse a bundle if an assertion has run its hosts again, and they now do something else.

    Call this after `evaluate`, which refuses code that the bundle brings.
    """
    scenario = read_resolved(bundle.scenario_text)
    if any(isinstance(assertion, ReplayingAssertion) for assertion in scenario.assertions):
        kinds = Kinds()
        rerun = simulate(load(bundle.root / SCENARIO, kinds).scenario, kinds, catch_abort=True, limits=UNLIMITED)
        if rerun.digest != recorded_events_digest(bundle):
            rule = f"its scenario now gives different events: the code or the bundle changed. {_advice(bundle)}"
            raise bundle.malformed(MANIFEST, "events_ndjson_sha256", rule)


def _require_same_fails(
    bundle: Bundle, stored: Sequence[Mapping[str, Any]] | None, verdicts: Sequence[Verdict]
) -> None:
    """Refuse verdicts that lack a stored Fail. `stored` is None if the file is damaged."""
    fails = [index for index, verdict in enumerate(verdicts) if verdict.outcome == "Fail"]
    stored_fails = [index for index, verdict in enumerate(stored or ()) if verdict.get("outcome") == "Fail"]
    if not fails or any(index not in fails for index in stored_fails):
        rule = f"records a Fail that the checks no longer give: they or the bundle changed. {_advice(bundle)}"
        raise bundle.malformed(VERDICTS, "outcome", rule)


def _advice(bundle: Bundle) -> str:
    command = shlex.join(("simharness", "run", str(bundle.root / SCENARIO)))
    return f"The bundle is left as it is. `{command}` tests the current code"
