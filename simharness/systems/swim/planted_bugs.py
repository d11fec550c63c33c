"""For each planted bug of SWIM, the property that must find it.

This table measures the tests themselves: with a bug switched on, its property must fail within its
usual number of examples, and the failure must shrink to a small scenario. The faulty code is in
`bugs.py` and `state_bugs.py`.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from simharness.stateful.seeded_examples import property_named
from simharness.sweep.planted_bugs import PlantedBug
from simharness.systems.swim.bugs import description
from simharness.systems.swim.config import Bug


class _Detection(NamedTuple):
    """The property and assertion that must fail, and the size limits of the shrunk scenario."""

    property_name: str
    assertion: str
    max_faults: int
    max_peers: int


_FOUND_BY: Final[Mapping[str, _Detection]] = {
    "REFUTE_STALE_CLAIM": _Detection("gossip_flap", "self_incarnation_bounded", 0, 4),
    "HEARSAY_OVER_EVIDENCE": _Detection("gossip_flap", "no_flap_while_probes_ok", 0, 4),
    "TIMER_SURVIVES_REFUTATION": _Detection("cluster_operation", "swim_rules_hold", 1, 4),
    "ONE_STEP_REFUTE": _Detection("restart_rejoin", "dead_peer_resurrects_within", 2, 4),
    "FALSE_DEATH_ERASES_NAMES": _Detection("returning_peer", "know_each_other", 2, 4),
    "DEMAND_QUEUE_STUCK": _Detection("demand_served", "swim_rules_hold", 0, 4),
    "PROBE_KEY_SHARED": _Detection("demand_served", "swim_rules_hold", 0, 4),
    "COMBINED_PIGGYBACK": _Detection("message_size", "message_size_bounded", 0, 4),
    "ACK_DISPATCHED_AS_PING": _Detection("healthy_cluster", "healthy_cluster", 0, 4),
    "UNORDERED_MEMBERS": _Detection("mesh_under_faults", "nondeterminism", 0, 4),
    "OWN_PAUSE_COUNTED": _Detection("pause_excused", "swim_rules_hold", 3, 4),
    "TIMER_SURVIVES_PAUSE": _Detection("pause_excused", "swim_rules_hold", 3, 4),
    "TIMER_SURVIVES_ACK": _Detection("cluster_operation", "swim_rules_hold", 4, 4),
    "PAUSE_RESTARTS_SUSPICIONS": _Detection("death_during_pauses", "peer_detected_dead_within", 60, 4),
    "CHANGE_RESTARTS_ROUND": _Detection("death_during_restarts", "swim_rules_hold", 20, 12),
    "RESTART_ASKS_NOBODY": _Detection("rolling_upgrade", "peer_detected_dead_within", 5, 4),
    "DEAD_WITHOUT_ASKING": _Detection("kill_detect", "swim_rules_hold", 1, 4),
    "DEATH_RUMOUR_BELIEVED": _Detection("outage_of_one", "no_dead_when_probes_ok", 2, 4),
    "OLD_PROBE_ACCUSES": _Detection("outage_of_one", "self_incarnation_bounded", 2, 4),
    "REPROBE_SPREADS_DEATH": _Detection("gossip_ends", "event_count", 3, 4),
    "FAILED_SEND_SPENDS_GOSSIP": _Detection("outage_settles", "swim_rules_hold", 2, 9),
    "NAME_DIES_WITH_ONE_OWNER": _Detection("names_in_operation", "name_resolves_within", 3, 6),
    "RESTART_LEAVES_AGAIN": _Detection("rolling_upgrade", "all_alive_at", 6, 4),
    "CLAIM_SURVIVES_ACK": _Detection("cluster_operation", "swim_rules_hold", 4, 4),
    "SIGN_OF_LIFE_IGNORED": _Detection("outage_after_loss", "only_dead_peers_declared_dead", 3, 2),
    "STATE_NEVER_COMPARED": _Detection("lasting_fault", "know_each_other", 5, 5),
    "SEEDS_FORGOTTEN": _Detection("lasting_fault", "know_each_other", 5, 5),
    "OLD_METADATA_WINS": _Detection("lasting_fault", "know_each_other", 5, 5),
    "DEATH_WRITES_TOMBSTONES": _Detection("returning_peer", "know_each_other", 1, 4),
    "NAMES_SENT_AGAIN": _Detection("join_cost", "join_sends_no_names_again", 0, 4),
    "NAMES_DELAY_PROBES": _Detection("slow_host", "event_count", 1, 6),
    "NO_BACKOFF": _Detection("slow_network", "all_alive_throughout", 1, 4),
    "GOSSIP_FILLS_QUEUE": _Detection("small_relay_queue", "only_dead_peers_declared_dead", 1, 4),
    "RELAY_LEAKS_REQUESTS": _Detection("gossip_flap_rules", "swim_rules_hold", 0, 4),
}
"""How each bug must be detected.

Most bugs break a rule of the protocol model first. That counts as a detection only in the rows
that name `swim_rules_hold`, so the other rows prove that their own assertions can fail.
"""


def _planted_bug(bug: Bug) -> PlantedBug:
    detection = _FOUND_BY[bug]
    return PlantedBug(
        name=bug.value,
        breaks=description(bug),
        searched_with=detection.property_name,
        found_by=(detection.assertion,),
        budget=property_named(detection.property_name).max_examples,
        max_faults=detection.max_faults,
        max_peers=detection.max_peers,
    )


BUGS: Final = tuple(_planted_bug(bug) for bug in Bug)
