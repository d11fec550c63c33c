"""Connections between hosts: when a message needs a dial, how long that takes, and when it fails."""

import pytest

from simharness.simulator.network.link_network import LinkNetwork
from simharness.simulator.network.results import Dial, Drop
from simharness.simulator.scenario.faults.network import Heal, OneWayCut, Partition
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayKill
from tests.simulator.network.build import MS, S, arrive, link, relay, scenario

DIALS = {"cold_dial_penalty_ns": 50 * MS, "dial_timeout_ns": 10 * S, "cache_invalidate_after_idle_ns": 30 * S}
VIA = (link("a", "b", via="R"), link("b", "a", via="R"))


def dial(
    network: LinkNetwork,
    at_ns: int,
    source: str = "a",
    target: str = "b",
    *,
    generation: int = 0,
    is_gone: bool = False,
) -> Dial | Drop | None:
    """Dial as the engine does."""
    return network.dial(source, target, at_ns, generation=generation, is_gone=is_gone)


def test_both_directions_use_one_connection() -> None:
    """A dial takes `cold_dial_penalty_ns`. Then neither end dials, and no message is late."""
    network = LinkNetwork(scenario(**DIALS))
    assert dial(network, 0) == Dial(50 * MS, succeeds=True)
    assert dial(network, 50 * MS) is None
    assert dial(network, 60 * MS, "b", "a") is None
    assert arrive(network.send("a", "b", 7, 60 * MS)).at_ns == 60 * MS + 7
    assert dial(network, 60 * MS, "a", "c") == Dial(110 * MS, succeeds=True)


def test_an_idle_connection_closes() -> None:
    """Every message counts as a use, of whichever end. Equality with the threshold is not enough."""
    network = LinkNetwork(scenario(**DIALS))
    assert dial(network, 0) is not None
    assert dial(network, 50 * MS + 30 * S, "b", "a") is None
    assert dial(network, 50 * MS + 60 * S) is None
    assert dial(network, 50 * MS + 90 * S + 1) == Dial(100 * MS + 90 * S + 1, succeeds=True)


def test_a_process_that_starts_again_has_no_connection() -> None:
    """Nor has one that has ended, and nothing answers there."""
    network = LinkNetwork(scenario(**DIALS))
    assert dial(network, 0) is not None
    assert dial(network, S, generation=1) == Dial(S + 50 * MS, succeeds=True)
    assert dial(network, 2 * S, generation=1, is_gone=True) == Dial(12 * S, succeeds=False)


def test_a_message_is_refused_after_the_last_retry() -> None:
    """The next message starts anew."""
    network = LinkNetwork(scenario(**DIALS, dial_retries=2))
    for at_ns in (0, 10 * S, 20 * S):
        assert dial(network, at_ns, is_gone=True) == Dial(at_ns + 10 * S, succeeds=False)
    assert dial(network, 30 * S, is_gone=True) == Drop("dial_failed")
    assert dial(network, 30 * S, is_gone=True) == Dial(40 * S, succeeds=False)


@pytest.mark.parametrize(
    "cut",
    [
        Partition(at_ns=0, peers_a=("a",), peers_b=("b",)),
        OneWayCut(at_ns=0, peers_a=("a",), peers_b=("b",)),
        OneWayCut(at_ns=0, peers_a=("b",), peers_b=("a",)),
    ],
)
def test_a_partition_closes_connections(cut: Partition | OneWayCut) -> None:
    """A connection needs both directions."""
    network = LinkNetwork(scenario(**DIALS, dial_retries=1))
    network.apply_mutation(cut, 0)
    assert dial(network, 0) == Dial(10 * S, succeeds=False)
    network.apply_mutation(Heal(at_ns=10 * S), 10 * S)
    assert dial(network, 10 * S) == Dial(10 * S + 50 * MS, succeeds=True)
    network.apply_mutation(cut, 11 * S)
    assert dial(network, 11 * S) == Dial(21 * S, succeeds=False)


def test_a_relay_that_is_down_is_not_dialled_through() -> None:
    """The connection is that of the two hosts, so the links of the relay report no dial."""
    network = LinkNetwork(scenario("ab", VIA, (relay(),), **DIALS, dial_retries=1))
    network.apply_mutation(RelayKill(at_ns=0, relay="R"), 0)
    assert dial(network, 0) == Dial(10 * S, succeeds=False)
    network.apply_mutation(RelayBoot(at_ns=S, relay="R"), S)
    assert dial(network, 10 * S) == Dial(10 * S + 50 * MS, succeeds=True)
    notices = arrive(network.send("a", "b", 7, 11 * S)).notices
    assert [notice.event["kind"] for notice in notices] == ["RelayEnqueue", "RelayDequeue"]


def test_dials_fail_with_the_given_probability() -> None:
    """Each ordered pair has its own stream: the dials of others, and messages, move no draw."""
    script = scenario(
        **DIALS | {"cache_invalidate_after_idle_ns": 0}, dial_failure_prob_ppm=300_000, dial_retries=10**6
    )

    def outcomes(*, others: bool) -> list[bool]:
        network = LinkNetwork(script)
        found = []
        for at_ns in range(S, 1001 * S, S):
            if others:
                dial(network, at_ns, "c", "b")
                network.send("a", "b", 1, at_ns)
            made = dial(network, at_ns)
            assert isinstance(made, Dial)
            found.append(made.succeeds)
        return found

    alone = outcomes(others=False)
    assert 650 < sum(alone) < 750
    assert outcomes(others=True) == alone


def test_a_link_without_these_fields_needs_no_dial() -> None:
    """Each pair has the policy of the first link on its way. An unknown route is the business of `send`."""
    network = LinkNetwork(scenario(links=(link("a", "b"), link("b", "a", dial_timeout_ns=S))))
    assert dial(network, 0) is None
    assert dial(network, 0, "b", "a") == Dial(1, succeeds=True)
    assert dial(network, 0, "a", "c") is None
