"""Runs examples for `recall.py`, in the environment of a real system and with the simharness under measurement.

`search TEST SEED PARAMETERS LENGTH` runs searches of LENGTH examples, each of which resumes the one before.
`replay FILE` runs one file.
Each line of input asks for one example, and the answer is a line of JSON.
"""

import ast
import json
import sys
from collections.abc import Generator
from contextlib import closing, redirect_stdout
from itertools import count, islice

from hypothesis import strategies as st

from simharness.search.judge_run import ExampleResult, judge_first_run, run_example
from simharness.search.settings import seed_number
from simharness.services.faults.history import History
from simharness.services.runtime import NeedsExecutablesError
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import load
from simharness.support.run_context.source_watch import watching_sources
from simharness.sweep.scenario_targets import load_test

MAX_RUNS = 100_000


def search(test_id: str, seed: str, parameters: str, length: str) -> Generator[ExampleResult]:
    """Yield the results of successive searches, without confirming or shrinking a failure.

    Only pytest can run `parametrize`, so those values become strategies.
    """
    test = load_test(test_id, Overrides()).value
    fixed_arguments = {name: st.just(ast.literal_eval(text)) for name, text in json.loads(parameters)}
    test.service_test.strategies.update(fixed_arguments)
    searchable = test.searchable()
    with watching_sources():  # the examples share their cache of serial runs
        try:
            yield from resumed_results(searchable, int(seed), int(length))
        except NeedsExecutablesError as error:
            yield from resumed_results(searchable.restarted(error.reason), int(seed), int(length))


def resumed_results(searchable, first_seed: int, length: int) -> Generator[ExampleResult]:
    """Like the sessions of a user, each search has a new seed and the history of the earlier searches."""
    history = History()
    for seed in count(first_seed):
        planner = searchable.planner(seed_number(seed), history=history)
        yield from islice(planned_results(searchable, planner), length)
        history = history.after(planner.fault_list.log)


def planned_results(searchable, planner) -> Generator[ExampleResult]:
    for planned in islice(planner.examples(), MAX_RUNS):
        job = searchable.draw(planned)
        finished = searchable.read(job, job(KINDS))
        planner.tell(finished.findings)
        if not finished.findings.is_rejected:
            yield judge_first_run(finished.example, KINDS)


def replay(file: str) -> Generator[ExampleResult]:
    yield judge_first_run(run_example(load(file, KINDS).scenario, KINDS), KINDS)


def main(mode: str, *arguments: str) -> None:
    answers = sys.stdout
    with (
        redirect_stdout(sys.stderr),
        closing(search(*arguments) if mode == "search" else replay(*arguments)) as results,
    ):
        for _, result in zip(sys.stdin, results, strict=False):
            failure = result.failure
            details = {"failure": failure.signature, "file": failure.toml()} if failure else {}
            print(json.dumps({"outcome": result.outcome, **details}), file=answers, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
