"""A search crashes a service at its changes of a volume, and each example starts with an empty volume."""

import pytest

import simharness as sim
from simharness.processes.shared.interactions import INTERACTION, interaction_of
from tests.processes.executable.support import needs
from tests.services.apps import shared_volume
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of

pytestmark = [pytest.mark.slow, needs()]


def test_examples_share_a_snapshot_but_no_files() -> None:
    stats, failure = search_of(shared_volume.reads_the_checkpoint, examples=4)
    assert (failure, stats.reused_snapshots) == (None, 3)


def test_a_crash_leaves_an_empty_checkpoint() -> None:
    run = sim.simulate(scenario_of(shared_volume.expects_a_whole_checkpoint))
    sites = [interaction_of(event.event).site for event in run.trace.of_kind(INTERACTION)]
    assert [site.summary for site in sites if site.type == "change"] == ["create saved/last", "write saved/last"]
    _, failure = search_of(shared_volume.expects_a_whole_checkpoint, examples=10, shrink_seconds=0)
    assert "assert [path.read_text()" in str(failure)


def test_a_consistency_check_reads_databases_on_a_volume() -> None:
    run = sim.simulate(scenario_of(shared_volume.sees_rows_on_the_volume))
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
