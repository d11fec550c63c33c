"""A member that returns `Halt` by itself is down, although no fault says so."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.systems.swim import membership
from simharness.systems.swim.assertions import AllAliveAt, AllAliveThroughout
from simharness.systems.swim.assertions.exits import NoMemberExits
from tests.stateful.running import explore

S = sim.NS_PER_S
PEERS = ("a", "b", "c")


class Quitter(sim.Node):
    """Holds all peers Alive forever. The first peer halts after a second and a half."""

    def on_start(self):
        for peer in PEERS:
            self.record("SwimTransition", peer=peer, to="Alive")
        if self.id == "a":
            self.after(3 * S // 2, self.perform, sim.host.Halt())


QUITTER = sim.JsonKind(f"{__name__}:QUITTER", Quitter)
SCENARIO = f"""
name = "quits"
seed = 1
duration_ns = {4 * S}
peers = [{", ".join(f'{{ id = "{peer}", kind = "{QUITTER.kind_tag}" }}' for peer in PEERS)}]
meshes = [{{ shape = "full" }}]
"""
RESUME = sim.fault.PeerResurrect(at_ns=2 * S, peer="a", preserve_state=True)


@pytest.mark.parametrize(
    ("assertion", "faults", "expected"),
    [
        (AllAliveAt(at_ns=S, peers=PEERS), (), "Pass"),
        (AllAliveAt(at_ns=3 * S, peers=PEERS), (), "Inconclusive"),
        (AllAliveAt(at_ns=3 * S, peers=PEERS), (RESUME,), "Pass"),
        (AllAliveThroughout(window_start_ns=S, window_end_ns=3 * S, peers=PEERS), (), "Inconclusive"),
        (NoMemberExits(window_end_ns=S), (), "Pass"),
        (NoMemberExits(window_end_ns=3 * S), (), "Fail"),
    ],
)
def test_a_halted_member_has_no_view(assertion, faults, expected: str, tmp_path) -> None:
    tmp_path.joinpath("quits.toml").write_text(SCENARIO, "utf-8")
    scenario = replace(sim.load(tmp_path / "quits.toml"), assertions=(assertion,), mutations=faults)
    assert sim.simulate(scenario).verdicts[0].outcome == expected


def test_a_member_that_halts_fails_the_properties() -> None:
    class Healthy(membership.Healthy):
        member = membership.Member(QUITTER, settle_ms=1_000, tolerated_outage_ms=1, max_peers=3)

    _, error = explore(Healthy)
    assert "no_member_exits" in str(error)
