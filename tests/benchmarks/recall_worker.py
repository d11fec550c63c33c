"""Runs examples for `recall.py`, in the environment of a real system and with the simharness under measurement.

`search TEST SEED PARAMETERS` runs a sweep, and `replay FILE` runs one file. Each line of input asks for one example, and
the answer is a line of JSON.
"""

import ast
import json
import sys
from collections.abc import Generator
from contextlib import closing, redirect_stdout
from unittest.mock import patch

from hypothesis import strategies as st

from simharness.search.judge_run import ExampleResult, judge_first_run, run_example
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import load
from simharness.sweep import scenario_targets
from simharness.sweep.run_seeds import rows
from simharness.sweep.target import REJECTED
from simharness.sweep.task import Task

MAX_RUNS = 100_000


def search(test: str, seed: str, parameters: str) -> Generator[ExampleResult]:
    """Yield the results of a sweep. It cannot run `parametrize`, so those values become strategies."""
    strategies = scenario_targets.load_test(test, Overrides()).value.service_test.strategies
    strategies.update({name: st.just(ast.literal_eval(text)) for name, text in json.loads(parameters)})
    results: list[ExampleResult] = []

    def judge_once(example, kinds, **_):
        results.append(judge_first_run(example, kinds))
        return results[-1]

    # A sweep would run each failing example three more times: once to confirm it, and twice for its file.
    with patch.object(scenario_targets, "judge_example", judge_once):
        for row in rows(Task(test), range(int(seed), int(seed) + MAX_RUNS), jobs=1):
            if row["outcome"] != REJECTED:
                yield results.pop()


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
