"""Everyday operation of a SWIM cluster: each reported failure is gone, and comes back with the old rules that caused it."""

from typing import Final

import msgspec
import pytest

from simharness.simulator.run import simulate
from tests.scenario_library.library import KINDS, declared, failed

OLD_RULES: Final = {
    "short_pauses": ["PAUSE_RESTARTS_SUSPICIONS"],
    "outage_of_one": [
        "CHANGE_RESTARTS_ROUND",
        "DEAD_WITHOUT_ASKING",
        "DEATH_RUMOUR_BELIEVED",
        "FAILED_SEND_SPENDS_GOSSIP",
    ],
    "stale_probe": ["CHANGE_RESTARTS_ROUND", "OLD_PROBE_ACCUSES"],
    "dead_rumour_for_ever": ["REPROBE_SPREADS_DEATH"],
    "name_of_two": ["NAME_DIES_WITH_ONE_OWNER"],
    "leave_and_return": ["RESTART_LEAVES_AGAIN"],
    "names_after_restarts": ["RESTART_ASKS_NOBODY", "STATE_NEVER_COMPARED"],
    "islands_at_start": ["SEEDS_FORGOTTEN"],
    "newcomers_never_meet": ["SEEDS_FORGOTTEN", "STATE_NEVER_COMPARED"],
    "returning_peer": ["DEATH_WRITES_TOMBSTONES"],
    "slow_host_with_names": ["NAMES_DELAY_PROBES", "NAMES_SENT_AGAIN", "NO_BACKOFF", "DEAD_WITHOUT_ASKING"],
    "small_relay_queue": ["GOSSIP_FILLS_QUEUE", "NO_BACKOFF"],
    "churn": ["CHANGE_RESTARTS_ROUND", "STATE_NEVER_COMPARED", "RESTART_ASKS_NOBODY", "REPROBE_SPREADS_DEATH"],
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.slow if name == "churn" else ()) for name in OLD_RULES]
)
def test_a_reported_failure_is_gone(name: str) -> None:
    """The file passes on the source as it is and fails with the old rules, all of them together."""
    scenario = declared(f"operations/{name}.toml")
    assert failed(simulate(scenario, KINDS).verdicts) == []
    peers = tuple(
        msgspec.structs.replace(peer, kind_config=peer.kind_config | {"bugs": OLD_RULES[name]})
        for peer in scenario.peers
    )
    assert len(failed(simulate(msgspec.structs.replace(scenario, peers=peers), KINDS).verdicts)) == 1
