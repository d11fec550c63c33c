"""The status, the actions and the thresholds of presets, against the real servers. Also new disks and upgrades."""

import pytest

import simharness as sim
from simharness.search import session_options
from simharness.search.options import Options
from simharness.services.reach import reach_of
from simharness.services.scenarios import runtime_of, settings_of
from tests.processes.executable.support import needs
from tests.services.apps import operator_cases, setting_cases, status_cases
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of
from tests.services.workloads.test_runs import events
from tests.services.workloads.test_statuses import passing

pytestmark = pytest.mark.slow


def with_all_thresholds(test):
    service_test = test.service_test
    with session_options.using(Options()):
        settings = settings_of(service_test, runtime_of(service_test))
        thresholds = service_test.system.services["db"].thresholds
        return settings.apply(scenario_of(test), {f"db {each.name}": (len(each.values),) for each in thresholds})


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("test", "actions", "rules"),
    [
        pytest.param(operator_cases.etcd, 4, 6, marks=needs("etcd")),
        pytest.param(operator_cases.nats, 2, 1, marks=needs("nats-server", packages=("nats",))),
        pytest.param(operator_cases.mongodb, 4, 5, marks=needs("mongod", packages=("pymongo",))),
    ],
)
def test_each_action_of_a_preset_takes_effect_and_its_rules_hold(test, actions, rules):
    reach = reach_of(passing(sim.simulate(with_all_thresholds(test))))
    assert (len(reach.actions), sum(reach.rules.values())) == (actions, rules), reach
    assert len(reach.settings) == len(test.service_test.system.services["db"].thresholds)


def test_a_member_with_a_new_disk_may_fall_behind():
    run = passing(sim.simulate(scenario_of(status_cases.replaces_the_disk)))
    revisions = [event["status"]["revision"] for event in events(run, "MemberStatus") if event["member"] == "db-2"]
    assert revisions != sorted(revisions)


@pytest.mark.nightly
def test_a_search_mixes_two_programs_and_upgrades_them():
    result, failure = search_of(setting_cases.upgrades, examples=12)
    assert failure is None
    assert result.hits.by_kind["upgrade"] > 1
    assert len([text for text in result.fault_list.reach.settings if " runs " in text]) > 1


@pytest.mark.nightly
def test_a_failure_of_an_upgrade_shrinks_and_replays():
    _, failure = search_of(setting_cases.rejects_old_files, examples=12, examples_after_failure=0)
    assert [entry.mutation.kind for entry in failure.scenario.triggered] == ["upgrade", "peer_resurrect"]
    assert failure.scenario.test.services["db"].drawn == ()
    assert events(sim.simulate(failure.scenario), "ProgramFailed")
