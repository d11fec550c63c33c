"""Planted bugs that a property must find: the search, and what counts as found."""

import pytest
from msgspec.structs import replace

from simharness.search import session_options
from simharness.simulator.plugins.registry import plugins
from simharness.support.code_reference import load_reference
from simharness.sweep.planted_bugs import bugs_of, check_scenario_file
from tests.optional_packages import needs_packages

SWIM = {bug.name: bug for _, bug in bugs_of(["swim"])}
PAUSE = SWIM["OWN_PAUSE_COUNTED"]


@pytest.mark.parametrize(
    ("system", "enum"),
    [
        ("swim", "Bug"),
        pytest.param("supervisor", "SupervisorBug", marks=needs_packages("systems/supervisor")),
        pytest.param("training", "TrainingBug", marks=needs_packages("systems/training")),
    ],
)
def test_every_bug_is_in_the_table(system: str, enum: str) -> None:
    """Each bug that a scenario can switch on has a search."""
    names = load_reference(f"simharness.systems.{system}.config:{enum}")
    assert {bug.name for _, bug in bugs_of([system])} == set(names)


@pytest.mark.parametrize("system", [name for name, system in plugins().items() if system.bugs])
def test_exemptions_are_few_and_have_a_reason(system: str) -> None:
    """A system has at most two bugs that nothing finds. All others name what must find them."""
    bugs = [bug for _, bug in bugs_of([system])]
    exempt = [bug for bug in bugs if bug.exempt]
    assert len(exempt) <= 2
    assert all(len(bug.exempt.split()) >= 20 for bug in exempt)
    assert [bug for bug in bugs if not bug.found_by] == exempt
    assert len({bug.title for bug in bugs}) == len(bugs)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["COMBINED_PIGGYBACK", "TIMER_SURVIVES_PAUSE", pytest.param("CLAIM_SURVIVES_ACK", marks=pytest.mark.nightly)],
)
def test_a_bug_is_found_twice_in_the_same_way(name: str) -> None:
    """Within the budget, by the named assertion, shrunk, with a file that replays."""
    bug = SWIM[name]
    found = bug.search(bug.budget)
    assert bug.problems(found) == ()
    assert bug.search(bug.budget) == found


@pytest.mark.slow
def test_a_search_leaves_the_session_alone() -> None:
    """The bug is off again for what runs later in the process."""
    assert PAUSE.search(1).runs == 1
    assert session_options.current().options.overrides.bugs == ()


@pytest.mark.slow
def test_a_wrong_search_result_is_reported() -> None:
    """Another assertion, a scenario that is too large, and a file that shows something else."""
    other = replace(PAUSE, found_by=("message_size_bounded",))
    assert other.problems(other.search(3)) == (f"{PAUSE.name} was not found by pause_excused in 3 runs",)
    strict = replace(PAUSE, max_faults=0)
    found = strict.search(strict.budget)
    assert [text.split(" ", 2)[1] for text in strict.problems(found)] == ["shrank"]
    assert found.without_bug == "Pass"
    sound = replace(found, problems=())
    repaired = replace(sound, scenario=sound.scenario.replace(f'"{PAUSE.name}",', ""))
    assert check_scenario_file(repaired).problems == (f"the shrunk file does not show {found.by}",)


@pytest.mark.slow
def test_a_file_that_fails_without_its_bug_is_wrong() -> None:
    """The claim is about the shrunk file as it is written."""
    found = PAUSE.search(PAUSE.budget)
    always = 'assertions = [\n    { kind = "event_count", event_kind = "MessageSent", max = 0 },'
    wrong = check_scenario_file(replace(found, scenario=found.scenario.replace("assertions = [", always)))
    assert PAUSE.problems(wrong) == (f"the shrunk file of {PAUSE.name} also fails without the bug",)
