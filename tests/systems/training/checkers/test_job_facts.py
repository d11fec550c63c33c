"""The facts about a training job that its checkers derive from the scenario."""

import msgspec

from simharness.simulator.scenario.links import LinkOverrides, RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.systems.training.checkers.job_facts import job_of
from tests.simulator.checks.support import scenario, swim
from tests.systems.training.checkers.training_history import MS, TICK, config
from tests.systems.training.checkers.training_history import scenario as training_scenario


def test_a_training_job() -> None:
    """Both sides know the job and the links to its hub: meshes, overrides, relayed routes (which are none) and tick periods."""
    overrides = LinkOverrides(latency_ns=9, loss_prob_ppm=5)
    job = training_scenario(config(), ["w3", "w1", "w2"])
    relay = RelayDecl(id="r", ingress_capacity_bps=1, egress_capacity_bps_per_link=1, queue_depth_bytes=1)
    links = (
        LinkDecl(source="w1", target="hub", overrides=overrides),
        LinkDecl(source="w3", target="hub", via="r"),
    )
    hub, *workers = job.peers
    workers[0] = msgspec.structs.replace(workers[0], tick_period_ns_override=7)
    made = msgspec.structs.replace(
        job, meshes=(MeshDecl(peers=("w1", "w2", "hub")),), links=links, relays=(relay,), peers=(hub, *workers)
    )
    facts = job_of(made)
    assert facts == job_of(read_resolved(emit(made)))
    assert facts is not None
    assert (facts.hub, facts.workers, facts.ring, facts.checked) == ("hub", ("w1", "w2", "w3"), True, True)
    assert [*facts.links] == ["w1", "w2"]
    assert (facts.links["w1"].latency_ns, facts.links["w1"].loss_prob_ppm, facts.links["w2"].latency_ns) == (9, 5, MS)
    assert facts.ticks_ns == {"hub": TICK, "w1": TICK, "w2": TICK, "w3": 7}
    assert job_of(scenario((), (swim("a"),))) is None
