"""The planted bugs of SWIM, and the property that must find each one. `bugs` in a scenario switches them on."""

from collections.abc import Mapping
from typing import Final

from simharness.stateful.machine import property_named
from simharness.sweep.planted_bugs import PlantedBug
from simharness.systems.swim.bugs import description
from simharness.systems.swim.config import Bug

_FOUND_BY: Final[Mapping[str, tuple[str, str, int, int]]] = {
    "REFUTE_STALE_CLAIM": ("gossip_flap", "self_incarnation_bounded", 0, 4),
    "HEARSAY_OVER_EVIDENCE": ("gossip_flap", "no_flap_while_probes_ok", 0, 4),
    "TIMER_SURVIVES_REFUTATION": ("cluster_operation", "swim_rules_hold", 1, 4),
    "ONE_STEP_REFUTE": ("restart_rejoin", "dead_peer_resurrects_within", 2, 4),
    "FALSE_DEATH_ERASES_NAMES": ("returning_peer", "know_each_other", 2, 4),
    "DEMAND_QUEUE_STUCK": ("demand_served", "swim_rules_hold", 0, 4),
    "PROBE_KEY_SHARED": ("demand_served", "swim_rules_hold", 0, 4),
    "COMBINED_PIGGYBACK": ("message_size", "message_size_bounded", 0, 4),
    "ACK_DISPATCHED_AS_PING": ("healthy_cluster", "healthy_cluster", 0, 4),
    "UNORDERED_MEMBERS": ("mesh_under_faults", "nondeterminism", 0, 4),
    "OWN_PAUSE_COUNTED": ("pause_excused", "swim_rules_hold", 3, 4),
    "TIMER_SURVIVES_PAUSE": ("pause_excused", "swim_rules_hold", 3, 4),
    "TIMER_SURVIVES_ACK": ("cluster_operation", "swim_rules_hold", 4, 4),
    "PAUSE_RESTARTS_SUSPICIONS": ("death_during_pauses", "peer_detected_dead_within", 60, 4),
    "CHANGE_RESTARTS_ROUND": ("death_during_restarts", "swim_rules_hold", 20, 12),
    "RESTART_ASKS_NOBODY": ("rolling_upgrade", "peer_detected_dead_within", 5, 4),
    "DEAD_WITHOUT_ASKING": ("kill_detect", "swim_rules_hold", 1, 4),
    "DEATH_RUMOUR_BELIEVED": ("outage_of_one", "no_dead_when_probes_ok", 2, 4),
    "OLD_PROBE_ACCUSES": ("outage_of_one", "self_incarnation_bounded", 2, 4),
    "REPROBE_SPREADS_DEATH": ("gossip_ends", "event_count", 3, 4),
    "FAILED_SEND_SPENDS_GOSSIP": ("outage_settles", "swim_rules_hold", 2, 9),
    "NAME_DIES_WITH_ONE_OWNER": ("names_in_operation", "name_resolves_within", 3, 6),
    "RESTART_LEAVES_AGAIN": ("rolling_upgrade", "all_alive_at", 6, 4),
    "CLAIM_SURVIVES_ACK": ("cluster_operation", "swim_rules_hold", 4, 4),
    "SIGN_OF_LIFE_IGNORED": ("outage_after_loss", "only_dead_peers_declared_dead", 3, 2),
    "STATE_NEVER_COMPARED": ("lasting_fault", "know_each_other", 5, 5),
    "SEEDS_FORGOTTEN": ("lasting_fault", "know_each_other", 5, 5),
    "OLD_METADATA_WINS": ("lasting_fault", "know_each_other", 5, 5),
    "DEATH_WRITES_TOMBSTONES": ("returning_peer", "know_each_other", 1, 4),
    "NAMES_SENT_AGAIN": ("join_cost", "join_sends_no_names_again", 0, 4),
    "NAMES_DELAY_PROBES": ("slow_host", "event_count", 1, 6),
    "NO_BACKOFF": ("slow_network", "all_alive_throughout", 1, 4),
    "GOSSIP_FILLS_QUEUE": ("small_relay_queue", "only_dead_peers_declared_dead", 1, 4),
}
"""Bug -> the property, its assertion that must fail, and the most mutations and peers of the shrunk scenario.

Most bugs break a rule of the model first. That counts only in the rows that name `swim_rules_hold`, so the other rows show that
their own assertions can fail.
"""

BUGS: Final = tuple(
    PlantedBug(
        name=bug.value,
        breaks=description(bug),
        searched_with=searched_with,
        found_by=(assertion,),
        budget=property_named(searched_with).max_examples,
        max_faults=max_faults,
        max_peers=max_peers,
    )
    for bug in Bug
    for searched_with, assertion, max_faults, max_peers in (_FOUND_BY[bug],)
)
