"""A search resumes the list of earlier searches. The planners get made-up findings in place of runs."""

from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from simharness.consistency.planner import ServicePlanner
from simharness.consistency.result import coverage_with_trials
from simharness.consistency.trial_list import CheckFindings, FindingsWithCheck, ListedTrial
from simharness.report.summary import totals
from simharness.search.options import Options
from simharness.search.result import SearchResult
from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.faults.history import History, PastEntry, SearchLog
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.history_file import HistoryFile, history_of
from simharness.services.result import ServiceResult
from simharness.services.shared.service_table import ConsistencyTrial, TrialFault
from tests.services.test_planner import findings_of, request
from tests.stateful.running import record

Run = Callable[[PlannedExample], Findings]


def search(run: Run, examples: int, history: History) -> tuple[FaultList, list[PlannedExample]]:
    planner = ServicePlanner(0, history=history)
    finished: list[PlannedExample] = []
    while len(finished) < examples and (planned := next(planner.examples())):
        planner.tell(run(planned))
        finished.append(planned)
    return planner.fault_list, finished


def searches(run: Run, examples: int, count: int) -> list[tuple[FaultList, list[PlannedExample]]]:
    history = History()
    results = []
    for _ in range(count):
        fault_list, finished = search(run, examples, history)
        history = history.after(fault_list.log)
        results.append((fault_list, finished))
    return results


def ten_writes(planned: PlannedExample) -> Findings:
    return findings_of(planned, [request(f"UPDATE {number}") for number in range(10)])


def tried_indexes(fault_list: FaultList) -> set[int]:
    return {index for index, entry in enumerate(fault_list.entries) if entry.status is EntryStatus.TRIED}


def test_short_searches_finish_a_fault_list_and_begin_again() -> None:
    lists = [fault_list for fault_list, _ in searches(ten_writes, examples=3, count=11)]
    tried = [tried_indexes(fault_list) for fault_list in lists]
    assert set().union(*tried[:10]) == set(range(20))
    assert tried[10] == tried[0]
    assert coverage_with_trials(lists[2]).lines()[1].endswith("That leaves 14 for the next searches.")
    assert coverage_with_trials(lists[9]).lines() == [
        "3 examples. Tried 2 of 20 single faults in one run, and 2 of 10 writes at least once.",
        "Earlier searches tried 18 more, perhaps with other code.",
        "To try the other 18, use --sim-all-faults.",
    ]


def test_the_top_of_the_list_keeps_a_share() -> None:
    def polls(planned: PlannedExample) -> Findings:
        return findings_of(planned, [request("UPDATE")] * 10)

    (first, _), (second, _) = searches(polls, examples=7, count=2)
    assert len(tried_indexes(second)) == 5
    assert tried_indexes(first) & tried_indexes(second) == {1}  # the first reply is lost


def fault_at(kind: str, nth: int) -> TrialFault:
    return TrialFault(kind=kind, site=request("UPDATE").site, nth=nth)  # type: ignore[arg-type]


def check_of(requests: int, *, races: bool = True, has_preludes: bool = False) -> Run:
    """Return a check that lists its trials as `trial_listing.py` does."""

    def children(parent: ConsistencyTrial | None) -> list[ConsistencyTrial]:
        if parent is None:
            return [ConsistencyTrial(requests=(n, n) if races else (n,)) for n in range(1, requests + 1)]
        if parent.fault:
            return []
        if not races:
            return [replace(parent, fault=fault_at("crash", nth)) for nth in (1, 2)]
        trials = [replace(parent, fault=fault_at("hold", nth)) for nth in (1, 2)]
        earlier, later = parent.requests
        if earlier == later:
            trials += [ConsistencyTrial(requests=(other, later)) for other in range(1, later)]
        if has_preludes and earlier + 1 < later and not parent.has_prelude:
            trials.append(replace(parent, has_prelude=True))
        return trials

    def run(planned: PlannedExample) -> Findings:
        trials = [ListedTrial(trial, "") for trial in children(planned.consistency)]
        return FindingsWithCheck(check=CheckFindings(trials=trials))

    return run


def trials_in(finished: list[PlannedExample]) -> list[ConsistencyTrial]:
    return [planned.consistency for planned in finished if planned.consistency]


@pytest.mark.parametrize("examples", [4, 5, 10, 30])
def test_each_search_runs_a_new_trial_until_none_is_left(examples: int) -> None:
    _, whole = search(check_of(6), 1000, History())
    untried = set(trials_in(whole))
    for fault_list, finished in searches(check_of(6), examples, count=len(untried)):
        trials = set(trials_in(finished))
        assert trials & untried or not untried
        untried -= trials
        coverage = coverage_with_trials(fault_list)
        assert coverage.tried_earlier == len(trials_in(whole)) - len(untried) - len(trials)
        assert "all" not in coverage.lines(option="")[0]
    assert not untried


def test_untried_pairs_come_before_holds() -> None:
    _, (_, second) = searches(check_of(3), examples=4, count=2)
    assert not any(trial.fault for trial in trials_in(second))
    assert any(len(set(trial.requests)) == 2 for trial in trials_in(second))


def test_a_resumed_search_of_any_length_runs_the_whole_list() -> None:
    (first, _), (second, _) = searches(check_of(4), examples=1000, count=2)
    assert coverage_with_trials(second).lines() == coverage_with_trials(first).lines()


def test_a_trial_that_is_too_deep_does_not_block_the_others() -> None:
    """A hold after a prelude has three ancestors."""
    results = searches(check_of(3, has_preludes=True), examples=4, count=60)
    recent = {trial for _, finished in results[30:] for trial in trials_in(finished)}
    _, whole = search(check_of(3, has_preludes=True), 1000, History())
    assert recent == {trial for trial in trials_in(whole) if not (trial.has_prelude and trial.fault)}


def test_without_races_each_search_still_injects_a_fault() -> None:
    first, _ = search(check_of(5, races=False), 1000, History())
    _, finished = search(check_of(5, races=False), 3, History().after(first.log))
    assert any(trial.fault for trial in trials_in(finished))


def test_only_a_resumed_search_checks_all_requests_at_once() -> None:
    (_, first), (_, second) = searches(check_of(3), examples=6, count=2)
    assert not any(planned.checks_all_requests for planned in first)
    assert [planned.checks_all_requests for planned in second] == [False, True, False, False, False, False]


def test_another_trial_checks_all_requests_after_a_rejection() -> None:
    rejected: list[PlannedExample] = []

    def rejects_first_trial(planned: PlannedExample) -> Findings:
        if planned.consistency and not rejected:
            rejected.append(planned)
            return Findings(is_rejected=True)
        return check_of(3)(planned)

    first, _ = search(check_of(3), 1000, History())
    _, finished = search(rejects_first_trial, 6, History().after(first.log))
    assert sum(planned.checks_all_requests for planned in finished) == 2


@pytest.mark.parametrize(("seed", "expected"), [(7, True), (0, False)])
def test_the_summary_resumes_only_a_seed_that_has_resumed(seed: int, expected: bool) -> None:
    """The first search has the session's random seed, or else the seed of a known failure."""
    resumed = replace(record(SearchResult()), options=["--hypothesis-seed=7", "--sim-resume"])
    other = replace(resumed, options=[f"--hypothesis-seed={seed}"])
    _, command_line = totals([resumed, other], Options(seed=seed, random_seed=7))
    assert ("--sim-resume" in command_line) is expected


def test_ancestors_in_a_cycle_do_no_harm() -> None:
    history = History((PastEntry("a", 1, parent="b"), PastEntry("b", 1, parent="a")))
    fault_list, _ = search(check_of(2), 4, history)
    assert coverage_with_trials(fault_list).tried_earlier == 0


def run_session(path: Path, options: Options, tried: str) -> tuple[list[str], list[str]]:
    """Return the keys with which a search began, and its notes."""
    result = ServiceResult()
    file = HistoryFile(path, options, result)
    options = replace(options, history=file.start_of(options))
    result.fault_list = FaultList(examples=1, log=SearchLog(turns={tried: True}))
    file.add(options)
    return sorted(history_of(options).by_key()), result.notes


def test_only_a_random_seed_resumes_and_a_repeat_begins_alike(tmp_path: Path) -> None:
    path = tmp_path / "history/test.json"
    assert run_session(path, Options(seed=1, random_seed=1), "a") == ([], [])
    assert run_session(path, Options(seed=2, random_seed=2), "b") == (["a"], [])
    assert run_session(path, Options(seed=2, random_seed=3), "c") == ([], [])
    assert run_session(path, Options(seed=2, random_seed=4, repeats_resumed=True), "d") == (["a"], [])
    assert run_session(path, Options(seed=5, random_seed=5), "e") == (["a", "b"], [])
    _, (note,) = run_session(path, Options(seed=9, random_seed=6, repeats_resumed=True), "f")
    assert note.startswith("--sim-resume did not repeat a search")


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"latest": {"entries": [[1]]}, "starts": {}}'])
def test_a_damaged_history_is_replaced_with_a_note(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "test.json"
    path.write_bytes(content)
    options = Options(seed=1, random_seed=1, directory=str(tmp_path))
    note = "the history test.json cannot be read, so the search began at the top of its list"
    assert run_session(path, options, "a") == ([], [note])
    assert run_session(path, Options(seed=2, random_seed=2), "b") == (["a"], [])


def test_a_known_failure_without_a_history_keeps_the_start_of_its_seed(tmp_path: Path) -> None:
    """Such a failure comes from a session that had the seed, but not `--sim-resume`."""
    path = tmp_path / "test.json"
    run_session(path, Options(seed=1, random_seed=1), "a")
    run_session(path, Options(seed=2, random_seed=2), "b")
    options = Options(seed=3, random_seed=3)
    result = ServiceResult()
    result.fault_list = FaultList(examples=1, log=SearchLog(turns={"a": True}))
    file = HistoryFile(path, options, result)
    file.start_of(options)
    file.add(replace(options, seed=2))
    assert run_session(path, Options(seed=2, random_seed=4, repeats_resumed=True), "c") == (["a"], [])
